"""By default, a commit waits for the disk. Triggers ask the database itself how it treats each write."""

import sys
from contextlib import closing

import pytest

from dura import AsyncContext, Dura, DurableEngine
from dura.base.store_address import is_server
from dura.cli import main
from support.processes import forked
from support.processes.waiting import wait_until
from support.scenarios.kinds import both_kinds, task_of
from support.stores.stores import rows

pytestmark = [pytest.mark.core, pytest.mark.session, pytest.mark.server]

WATCHED = ("tasks", "runs", "checkpoints", "events", "state", "dura_audit")

# A deferred trigger runs at the commit, which is when the setting counts.
ON_A_SERVER = """
    CREATE FUNCTION note_write() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
        EXECUTE format('INSERT INTO %I.writes VALUES ($1, $2)', TG_TABLE_SCHEMA)
        USING TG_TABLE_NAME, CASE current_setting('synchronous_commit') WHEN 'off' THEN 0 ELSE 1 END;
        RETURN NULL;
    END $$
"""

SUPERVISED = """
import sys
from dura import DurableEngine, run_workers

def job(engine, task):
    engine.checkpoint(task_id=task.task_id, step_name="step", fn=int)

if __name__ == "__main__":
    run_workers(DurableEngine(sys.argv[1]), handlers={"job": job}, worker_count=2, processes=2)
"""


@pytest.fixture
def address(ready_file):
    """A store that notes each write in the table `writes`. On a server, its sessions would not sync by themselves."""
    path = ready_file
    DurableEngine(path).close()
    rows(path, "CREATE TABLE writes (of_table TEXT, is_synced INTEGER)")
    if is_server(str(path)):
        rows(path, ON_A_SERVER)
        for table in WATCHED:
            rows(
                path,
                f"CREATE CONSTRAINT TRIGGER noted AFTER INSERT OR UPDATE ON {table} INITIALLY DEFERRED "
                "FOR EACH ROW EXECUTE FUNCTION note_write()",
            )
        return f"{path}&options=-csynchronous_commit%3Doff"
    for table in WATCHED:
        for change in ("INSERT", "UPDATE"):
            rows(
                path,
                f"CREATE TRIGGER noted_{change}_{table} AFTER {change} ON {table} BEGIN "
                f"INSERT INTO writes SELECT '{table}', synchronous >= 2 FROM pragma_synchronous; END",  # 2 is FULL.
            )
    return str(path)


def writes(path):
    return set(rows(path, "SELECT of_table, is_synced FROM writes"))


@pytest.mark.parametrize(("options", "is_synced"), [({}, True), ({"synchronous": "NORMAL"}, False)])
def test_the_calls_of_an_engine_are_synced_unless_it_is_told_otherwise(address, path, options, is_synced):
    with closing(DurableEngine(address, **options)) as engine:
        engine.spawn_task(name="job", params=None)
        task = engine.claim_task(worker_id="worker")
        engine.checkpoint(task_id=task.task_id, step_name="step", fn=int)
        engine.emit_event(event_name="done")
        engine.set_state(namespace="shop", key="stock", value=1, actor="ada")
        engine.complete_run(run_id=task.run_id, result=None)
    assert writes(path) == {(table, is_synced) for table in WATCHED}


@both_kinds
def test_all_writes_of_an_application_its_workers_and_its_operators_are_synced(address, path, kind):
    app = Dura(address)

    @task_of(app, kind, name="order")
    async def order(ctx: AsyncContext) -> int:
        await ctx.step("charge", int)
        return await ctx.wait_for_event("shipped")

    with app.transaction() as tx:
        placed = tx.spawn(order)
    with app.workers(1):
        wait_until(lambda: placed.status() == "sleeping")
        assert main(["emit", address, "shipped", "--payload", "7"]) == 0
        assert placed.result(timeout=60) == 7
    app.engine.set_state(namespace="shop", key="stock", value=1)
    app.engine.close()
    assert writes(path) == {(table, True) for table in WATCHED}


def test_the_writes_of_supervised_processes_are_synced(address, path, tmp_path):
    (program := tmp_path / "pool.py").write_text(SUPERVISED)
    with closing(DurableEngine(address)) as engine, forked.Popen([sys.executable, program, address]) as pool:
        try:
            engine.spawn_task(name="job", params=None)
            wait_until(lambda: engine.task_counts_by_state() == {"completed": 1})
        finally:
            pool.terminate()
    assert ("checkpoints", True) in writes(path)
    assert all(is_synced for _, is_synced in writes(path))
