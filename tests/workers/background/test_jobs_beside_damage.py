"""One value that cannot be read or stored does not keep a periodic job from the other tasks."""

import logging

import pytest

from dura import Dura, DurableEngine, Rate
from dura.app.periodic_jobs import Pacer
from dura.store.claim_state.held_claim import claim_of
from dura.workers.background import progress_and_log_buffer
from dura.workers.leases import Leases
from support.processes.waiting import wait_until
from support.stores.claims import started


def sql(engine: DurableEngine, statement: str, *values: object) -> list:
    return engine.database.write(lambda tx: tx.execute(statement, values).fetchall())


@pytest.mark.parametrize(
    ("text", "stored"), [("caf\udce9", "caf\\udce9"), ("a\0b", "a\ufffdb")], ids=["surrogate", "NUL"]
)
def test_a_line_that_is_not_text_loses_no_log(engine: DurableEngine, text: str, stored: str) -> None:
    for message in (text, "plain"):
        claim = claim_of(engine.database, started(engine))
        progress_and_log_buffer.note_line(claim, logging.makeLogRecord({"msg": message}))
        progress_and_log_buffer.report(engine, claim, 1, 2, message)
    progress_and_log_buffer.write_journals(engine)
    assert [log.split()[-1] for (log,) in sql(engine, "SELECT log FROM runs ORDER BY rowid")] == [
        stored,
        "plain",
    ]


def test_a_lease_is_renewed_beside_one_whose_end_is_damaged(engine: DurableEngine) -> None:
    bad, good = started(engine), started(engine)
    end, change = (
        "SELECT claim_expires_at FROM runs WHERE run_id = ?",
        "UPDATE runs SET claim_expires_at = ? WHERE run_id = ?",
    )
    [(before,)] = sql(engine, end, good.run_id)
    sql(engine, change, "never", bad.run_id)
    Leases(engine.database, 86_400, lambda: [bad, good]).renew()
    assert sql(engine, end, good.run_id)[0][0] > before
    sql(engine, change, before, bad.run_id)


def test_a_gap_is_closed_beside_a_line_whose_first_turn_has_no_time(engine: DurableEngine) -> None:
    app = Dura(engine.db_path)
    app.use(engine)

    def job() -> None: ...

    tasks = [app.task(name=name, rate=Rate(name, 1, per=100))(job) for name in "ab"]
    handles = [task.spawn() for task in tasks for _ in range(3)]
    with app.workers(1):
        wait_until(lambda: [each.status() for each in handles] == ["completed", "sleeping", "sleeping"] * 2)
    turn, change = (
        "SELECT timeout_at FROM waits WHERE task_id = ?",
        "UPDATE waits SET timeout_at = ? WHERE task_id = ?",
    )
    [(intact,)], before = sql(engine, turn, handles[1].task_id), sql(engine, turn, handles[5].task_id)
    sql(engine, change, None, handles[1].task_id)
    handles[4].cancel()
    Pacer(engine, app.tasks).close_gaps()
    assert sql(engine, turn, handles[5].task_id) < before
    sql(engine, change, intact, handles[1].task_id)
