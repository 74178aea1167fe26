"""A discrepancy shows on the task's page, and as a notice. A spawn with other arguments stands for all kinds here."""

import json
from datetime import timedelta
from functools import partial

import pytest

from cli.program.shop import run_command
from dura import Monitor
from dura.monitor.format.cells import plain
from dura.monitor.problems.collect import problems, verdict, with_verdict
from dura.monitor.task.header import summary
from dura.monitor.task.printed_waterfall import page_facts
from dura.records import Want
from dura.records.discrepancy_kinds import DiscrepancyKind
from dura.redaction import MARK, Redaction
from dura.store.steps import discrepancies
from dura.store.steps.discrepancies import NewDiscrepancy
from support.scenarios.stalled import with_changed_question
from support.stores.stores import dump

pytestmark = pytest.mark.server


def look(engine, task_id=None):
    with Monitor(engine.db_path, clock=engine.now, redaction=Redaction()) as monitor:
        return monitor.snapshot(with_verdict(Want(task_id=task_id)))


def notices(engine):
    return [each for each in problems(look(engine), engine.now()) if each.kind == "other_arguments"]


def test_the_page_has_the_question_that_was_not_answered(engine):
    task_id, _ = with_changed_question(engine)
    detail = look(engine, task_id).task
    [call] = detail.discrepancies
    assert json.loads(call.unused)["details"] == {"token": MARK, "to": "bob"}
    lines = [[plain(fact.label).strip(), plain(fact.value)] for fact in page_facts(detail, engine.now())]
    assert lines[lines.index(["≠ ok", "changed after it was answered"]) + 1][0] == "not answered"
    assert "1 thing to check" in plain(summary(detail, engine.now())[2])


def test_the_notice_leads_to_the_latest_task_and_ends_after_a_day(engine, clock):
    with_changed_question(engine)
    clock.advance(3600)
    latest, _ = with_changed_question(engine)
    clock.advance(60)
    [notice] = notices(engine)
    assert (notice.severity, notice.task_id, notice.tasks) == ("notice", latest, 2)
    assert (
        plain(notice.text) == "confirm changed after it was answered 1m ago (step ok), "
        "in the latest of 2 such tasks"
    )
    clock.advance(23 * 3600)
    assert [each.tasks for each in notices(engine)] == [1]
    clock.advance(3600)
    assert notices(engine) == []
    assert look(engine, latest).task.discrepancies


@pytest.mark.parametrize("count", [3, 101])
def test_the_notice_has_a_filter_for_its_tasks_and_no_ids_in_its_advice(engine, path, clock, capsys, count):
    ids = []
    for _ in range(count):
        ids.insert(0, engine.spawn_task(name="transfer", params={}).task_id)
        for step in ("first", "second"):
            new = NewDiscrepancy(DiscrepancyKind.ANSWER, step, "{}")
            engine.database.write(partial(discrepancies.record, task_id=ids[0], new=new))
        clock.advance(1)
    sound = engine.spawn_task(name="transfer", params={}).task_id
    [notice] = notices(engine)
    assert not [each for each in ids if each[-8:] in notice.advice]
    assert len(notice.advice) <= 2 * 76
    assert f"  → {notice.advice}" in map(plain, verdict(look(engine), clock()))
    listed = run_command(capsys, "tasks", path, f"--filter={notice.filter}", "--limit=200", "--json").out
    assert [each for each in (*ids, sound) if each in listed] == ids[:100]
    assert look(engine).discrepancies[0].task_ids == tuple(ids)


def test_the_notice_says_at_least_if_it_has_not_read_all(engine, monkeypatch):
    monkeypatch.setattr("dura.monitor.discrepancies._MAX_STORE_DISCREPANCIES", 2)
    for _ in range(3):
        with_changed_question(engine)
    assert "in the latest of at least 2 such tasks" in plain(notices(engine)[0].text)


def test_the_same_call_again_changes_nothing_and_another_one_takes_its_place(engine, clock):
    task_id, note = with_changed_question(engine)
    before = dump(engine.db_path)
    clock.advance(60)
    note("bob")
    assert dump(engine.db_path) == before
    note("eve")
    [call] = look(engine, task_id).task.discrepancies
    assert (json.loads(call.unused)["details"]["to"], call.at) == ("eve", clock())


def test_cleanup_ends_the_notice_with_its_task(engine, clock):
    task_id, _ = with_changed_question(engine)
    engine.cancel_task(task_id, undo=False)
    clock.advance(60)
    assert engine.cleanup(ttl=timedelta(seconds=1)) == 1
    assert notices(engine) == []


def test_the_commands_show_it_without_secrets_and_the_check_passes(engine, path, clock, capsys):
    with Monitor(path) as monitor:
        clock.moment = monitor.snapshot().taken_at
    task_id, _ = with_changed_question(engine)
    engine.cancel_task(task_id, undo=False)
    page = run_command(capsys, "task", path, task_id).out
    assert "hunter2" not in page
    assert '"bob"' in page
    [call] = json.loads(run_command(capsys, "task", path, task_id, "--json").out)["discrepancies"]
    assert call["unused"]["details"] == {"token": MARK, "to": "bob"}
    assert "changed after it was answered" in run_command(capsys, "status", path).out
    assert run_command(capsys, "status", path, "--check").code == 0
