"""Cleanup gives pages back, leaves the write lock to others in between, and ends on a damaged file."""

import sqlite3
from datetime import timedelta
from pathlib import Path

from dura import DurableEngine
from store.operators.cleaning import DAY, finish, of_kind, transactions
from support.stores.claims import at_once, started
from support.stores.clocks import ManualClock
from support.stores.stores import plain, rows, trace


def test_the_file_shrinks(engine: DurableEngine, clock: ManualClock, path: Path) -> None:
    engine.database.write(lambda tx: None)
    for _ in range(40):
        task = started(engine, params="x" * 50_000)
        engine.complete_run(run_id=task.run_id, result="y" * 50_000)
    engine.close()
    full = path.stat().st_size
    clock.advance(86_401)
    engine.cleanup(DAY)
    engine.close()
    assert path.stat().st_size < full / 10
    with plain(path) as other:
        assert other.execute("PRAGMA auto_vacuum").fetchone() == (2,)
        assert other.execute("PRAGMA freelist_count").fetchone() == (0,)


def test_free_pages_go_back_several_in_a_transaction(
    engine: DurableEngine, clock: ManualClock, path: Path
) -> None:
    at_once(engine, lambda: [finish(engine, params="x" * 50_000) for _ in range(20)])
    clock.advance(86_401)
    statements: list[str] = []
    trace(engine, statements.append)
    engine.cleanup(DAY)
    trace(engine, None)
    freed = [len(of_kind(each, "PRAGMA incremental_vacuum")) for each in transactions(statements)]
    freed = [pages for pages in freed if pages]
    assert sum(freed) > 200
    assert min(freed[:-1]) >= 5


def test_another_writer_comes_in_between(engine: DurableEngine, clock: ManualClock, path: Path) -> None:
    at_once(engine, lambda: [finish(engine) for _ in range(250)])
    clock.advance(86_401)
    beside = sqlite3.connect(path, isolation_level=None, timeout=0)
    written = 0

    def write(statement: str) -> None:
        nonlocal written
        if statement.startswith("COMMIT"):
            return
        if statement.startswith("BEGIN"):
            beside.execute("BEGIN IMMEDIATE")
            beside.execute(
                "INSERT INTO state VALUES ('beside', ?, '1', '2026-01-01T00:00:00.000000+00:00')", (written,)
            )
            beside.execute("COMMIT")
            written += 1

    trace(engine, write)
    assert engine.cleanup(DAY) == 250
    trace(engine, None)
    beside.close()
    assert written >= 4
    assert len(engine.list_state("beside")) == written


def test_cleanup_ends_on_a_file_whose_index_names_a_task_that_cannot_be_found(
    clock: ManualClock, path: Path
) -> None:
    engine = DurableEngine(path, clock=clock)
    finished = started(engine)
    engine.complete_run(run_id=finished.run_id, claim_token=finished.claim_token)
    engine.close()
    ((page, size),) = rows(
        path,
        "SELECT rootpage, page_size FROM sqlite_master, pragma_page_size WHERE name = 'sqlite_autoindex_tasks_1'",
    )
    content = bytearray(path.read_bytes())
    content[content.index(finished.task_id.encode(), (page - 1) * size)] = ord("z")
    path.write_bytes(content)
    clock.advance(10)
    engine = DurableEngine(path, clock=clock)
    assert engine.cleanup(timedelta(seconds=1)) == 0
    assert engine.check() != ()
    engine.close()
