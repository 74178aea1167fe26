"""A process is killed between the transactions in which it spawns, runs or cancels more children than fit into one."""

import signal
import sys

import pytest

from dura import DurableEngine
from support.processes import forked
from support.stores.stores import Address, rows

pytestmark = [pytest.mark.core, pytest.mark.search, pytest.mark.crash, pytest.mark.server]

PROGRAM = """
import itertools, os, signal, sys
from datetime import UTC, datetime, timedelta
from dura import Context, Dura, DurableEngine, GiveUp, process_task

path, hour, fatal, *cancels = sys.argv[1:]
other, ticks = DurableEngine(path).database, itertools.count()

def clock():
    if fatal != "FALSE" and other.read(lambda c: c.execute(f"SELECT 1 FROM tasks WHERE {fatal} LIMIT 1").fetchall()):
        os.kill(os.getpid(), signal.SIGKILL)
    return datetime(2026, 1, 1, int(hour), tzinfo=UTC) + next(ticks) * timedelta(seconds=0.1)

app = Dura(path)
app.use(DurableEngine(path, clock=clock, synchronous="NORMAL"))

@app.task
def nightly(ctx: Context) -> list[list[int]]:
    imported = ctx.try_map("import", page, range(520))
    return [list(imported.results), [failure.index for failure in imported.failures]]

@app.task
def page(number: int) -> int:
    if number == 510:
        raise GiveUp("no title")
    return number

handle = nightly.options(key="tonight").spawn()
if cancels:
    handle.cancel()
while task := app.engine.claim_task(worker_id="w"):
    process_task(app.engine, handlers=app.handlers(), task=task)
"""


def run(path: Address, hour: int, fatal: str = "FALSE", *more: str) -> None:
    """Run the program until it ends, or until a task meets the condition `fatal`."""
    done = forked.run(
        [sys.executable, "-c", PROGRAM, path, str(hour), fatal, *more], capture_output=True, timeout=120
    )
    assert done.returncode == (0 if fatal == "FALSE" else -signal.SIGKILL), done.stderr


def test_an_import_that_is_killed_again_and_again_has_each_result_once(
    engine: DurableEngine, path: Address
) -> None:
    run(path, 1, "rowid = 2")
    assert rows(path, "SELECT count(*) FROM tasks") == [(501,)]
    run(path, 2, "rowid = 505 AND state = 'running'")
    run(path, 3, "rowid = 1 AND state = 'running'")
    run(path, 4)
    [(parent, children)] = rows(path, "SELECT max(parent_id), count(parent_id) FROM tasks")
    assert children == 520
    assert engine.get_task(parent).result == [[*range(510), *range(511, 520)], [510]]


def test_a_cancellation_is_complete_when_its_process_is_killed(engine: DurableEngine, path: Address) -> None:
    run(path, 1, "rowid = 2")
    run(path, 2, "state = 'cancelled'", "cancel")
    assert engine.task_counts_by_state()["cancelled"] >= 500
    run(path, 3)
    assert rows(path, "SELECT state, count(*) FROM tasks GROUP BY state") == [("cancelled", 501)]
