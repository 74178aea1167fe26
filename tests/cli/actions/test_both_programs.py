"""The command and the monitor count, audit and describe an action alike."""

import json
from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from dura import DurableEngine, StoreBusy, TaskCancelledError
from dura.actions.action import By, Outcome, Status
from dura.actions.cancel import Cancel
from dura.actions.extend_lease import Extend
from dura.actions.perform import perform, perform_all, write_objection
from dura.actions.requeue import Requeue
from dura.actions.task_actions import Wake
from dura.actions.task_request import TaskRequest
from dura.base.store_address import is_server
from dura.cli import main
from dura.db.tables.moved_marker import Mark, set_mark
from dura.monitor import Monitor
from dura.records import AuditQuery, AuditRow, BulkAction, StoreServer, Want
from dura.redaction import Redaction
from dura.store.operators import audit_log
from dura_tui.actions.bulk import BulkOrder, carry_out_all
from dura_tui.actions.registry import ACTIONS, OFFERED
from dura_tui.actions.selection import Target
from dura_tui.actions.writer import Operator
from support.processes.shells import split
from support.stores.claims import claim
from support.stores.stores import Address, rows

pytestmark = [pytest.mark.core, pytest.mark.server]


def spawned(engine: DurableEngine) -> Target:
    ref = engine.spawn_task(name="job", params=None)
    return Target(task_id=ref.task_id, run_id=ref.run_id, name="job", state="pending")


def cancelled(engine: DurableEngine) -> Target:
    target = spawned(engine)
    engine.cancel_task(target.task_id)
    return replace(target, state="cancelled")


def entries(engine: DurableEngine) -> Sequence[AuditRow]:
    with Monitor(engine.db_path, redaction=Redaction()) as monitor:
        return monitor.snapshot(Want(audit_query=AuditQuery())).audit_page.entries


@pytest.mark.parametrize("program", ["command", "monitor"])
def test_a_task_that_has_moved_on_is_skipped_and_one_that_does_not_fit_is_refused(
    engine: DurableEngine, program: str
) -> None:
    targets = [cancelled(engine), cancelled(engine), cancelled(engine), spawned(engine)]
    engine.requeue_task(targets[1].task_id)
    engine.requeue_task(targets[2].task_id)
    engine.cancel_task(targets[2].task_id)  # The state that was seen, but another run.
    requests = tuple(Requeue(target=target) for target in targets)
    operator = Operator(engine.db_path)
    if program == "command":
        assert main(split(operator.command(requests))[1:]) == 1
    else:
        carry_out_all(operator, BulkOrder("requeue", requests, 4), progress=print, stopped=lambda: False)
    assert [entry.after for entry in entries(engine)] == ["changed 1 of 4, skipped 2, refused 1"]


def test_a_task_in_another_state_or_with_another_claim_has_moved_on(engine: DurableEngine) -> None:
    pending = spawned(engine)
    assert perform(engine, Wake(target=pending), "ann").status is Status.REFUSED
    running = replace(pending, state="running", claim_token=claim(engine).claim_token)
    assert perform(engine, Wake(target=pending), "ann").status is Status.SKIPPED
    engine.release_task(running.task_id)
    claim(engine)
    assert perform(engine, Extend(target=running, seconds=60), "ann").status is Status.SKIPPED
    assert perform(engine, Cancel(target=running), "ann").status is Status.SKIPPED


def test_a_refusal_for_the_options_is_not_taken_for_a_task_that_has_moved_on(engine: DurableEngine) -> None:
    outcome = perform(engine, Requeue(target=cancelled(engine), from_step="unknown"), "ann")
    assert outcome.status is Status.REFUSED


def raising(error: Exception) -> TaskRequest:
    class Raising(TaskRequest):
        def call(self, engine: DurableEngine, actor: By, reason: str | None) -> Outcome:
            raise error

    Raising.name = "cancel"
    return Raising(target=Target())


def test_a_cancelled_task_does_not_stop_the_others_but_a_failing_store_does(engine: DurableEngine) -> None:
    first, last = spawned(engine), spawned(engine)
    requests = [
        raising(TaskCancelledError("cancelled")), Cancel(target=first), raising(StoreBusy("busy")), Cancel(target=last),
    ]  # fmt: skip
    told: list[Status] = []
    with pytest.raises(StoreBusy):
        perform_all(engine, requests, "ann", about="4 tasks", report=lambda _, each: told.append(each.status))
    assert told == [Status.SKIPPED, Status.DONE]
    assert engine.get_task(last.task_id).state == "pending"
    assert [entry.after for entry in entries(engine)] == ["changed 1 of 4, skipped 1, cancel failed: busy"]


@pytest.mark.parametrize("many", [False, True])
def test_the_audit_knows_that_a_new_action_is_about_tasks(engine: DurableEngine, many: bool) -> None:
    task_id = spawned(engine).task_id
    bulk = BulkAction(actor="ann", about="2 tasks", total=2) if many else None
    by = audit_log.Actor(actor="ann", bulk=bulk)
    engine.database.write(lambda tx: audit_log.record(tx, by, "poke", task_id, after="poked", on_task=True))
    if bulk is not None:
        engine.end_bulk(replace(bulk, changed=1), "poke")
    [entry] = entries(engine)
    assert entry.on_task
    assert entry.task_id == (None if many else task_id)
    assert json.loads(entry.value)["after"] == entry.after == ("changed 1 of 2" if many else "poked")


def test_every_action_that_a_view_offers_exists() -> None:
    assert {name for names in OFFERED.values() for name in names} <= set(ACTIONS)


@pytest.mark.parametrize("stage", ["leaving", "moved", "arriving"])
def test_a_snapshot_has_the_stage_of_a_copy(engine: DurableEngine, stage: Any) -> None:
    with Monitor(engine.db_path) as monitor:
        assert monitor.snapshot().copy_stage is None
        engine.database.write(lambda tx: set_mark(tx, Mark("1", stage, "other.db")))
        assert monitor.snapshot().copy_stage == stage
    engine.database.ignores_mark = True


@pytest.mark.parametrize("may_write", [False, True])
def test_a_server_says_whether_its_user_may_write(may_write: bool) -> None:
    server = StoreServer(
        host="db", port=5432, version="16.1", is_replica=False, replicas=0, lag_seconds=None,
        may_write=may_write, clock_offset=0.0,
    )  # fmt: skip
    assert (write_objection("postgresql://db/shop", server) is None) is may_write


def test_a_role_that_may_only_read_is_refused_before_the_target_of_a_copy_is_created(
    path: Address, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    if not is_server(str(path)):
        pytest.skip("only a server has roles")
    DurableEngine(path).close()
    schema, target = str(path).rpartition("=")[2], tmp_path / "target.db"
    rows(path, "CREATE ROLE copier LOGIN")
    rows(path, f"GRANT USAGE ON SCHEMA {schema} TO copier")
    rows(path, f"GRANT SELECT ON ALL TABLES IN SCHEMA {schema} TO copier")
    assert main(["copy", str(path).replace("dura@", "copier@"), str(target)]) == 3
    assert "is read-only" in capsys.readouterr().err
    assert not target.exists()


def test_a_lease_is_not_extended_to_this_very_moment(engine):
    running = replace(spawned(engine), state="running", claim_token=claim(engine).claim_token)
    assert perform(engine, Extend(target=running, until=engine.now()), "ann").status is Status.REFUSED
