"""A discrepancy shows on the task's page, and as a notice. A spawn with other arguments stands for all kinds here."""

from __future__ import annotations

import json
from contextlib import closing
from datetime import timedelta
from functools import partial

import pytest

from cli.shop import run_command
from dura import DurableEngine, Monitor
from dura.presentation.cells import plain
from dura.presentation.problems.verdict import problems, verdict, with_verdict
from dura.presentation.task.detail import facts, summary
from dura.records import Want
from dura.records.discrepancy_kinds import DiscrepancyKind
from dura.redaction import MARK, Redaction
from dura.store.lifecycle import discrepancies
from dura.store.lifecycle.discrepancies import NewDiscrepancy
from sqlite.earlier_formats import take_back
from support.stalled import with_other_arguments
from support.stores import dump


def look(engine, task_id=None):
    with Monitor(engine.db_path, clock=engine.now, redaction=Redaction()) as monitor:
        return monitor.snapshot(with_verdict(Want(task_id=task_id)))


def notices(engine):
    return [each for each in problems(look(engine), engine.now()) if each.kind == "other_arguments"]


def test_the_page_has_the_arguments_that_were_used_and_those_that_were_not(engine):
    task_id, _ = with_other_arguments(engine)
    detail = look(engine, task_id).task
    [call] = detail.other_arguments
    assert call.child_id == detail.family.tree[0].task.task_id
    assert json.loads(call.used) == {"subject": "Your order", "token": MARK, "to": "ann"}
    assert json.loads(call.unused) == {"subject": "Your order", "token": MARK, "to": "bob"}
    lines = [[plain(cell).strip() for cell in fact.cells[:2]] for fact in facts(detail, engine.now())]
    start = lines.index(["DISCREPANCIES", ""])
    assert lines[start + 1 : start + 4] == [
        ["≠ mail", f"reused existing task {call.child_id[-8:]}"],
        ["used", "to=ann"],
        ["not used", "to=bob"],
    ]
    assert "1 discrepancy" in plain(summary(detail, engine.now())[2])


def test_the_notice_leads_to_the_latest_task_and_ends_after_a_day(engine, clock):
    with_other_arguments(engine)
    clock.advance(3600)
    latest, _ = with_other_arguments(engine)
    clock.advance(60)
    [notice] = notices(engine)
    assert (notice.severity, notice.task_id, notice.tasks) == ("notice", latest, 2)
    assert (
        plain(notice.text) == "confirm got an existing task that has other arguments 1m ago (step mail), "
        "in the latest of 2 such tasks"
    )
    clock.advance(23 * 3600)
    assert [each.tasks for each in notices(engine)] == [1]
    clock.advance(3600)
    assert notices(engine) == []
    assert look(engine, latest).task.other_arguments


@pytest.mark.parametrize(("count", "rest"), [(3, ""), (21, "`dura status --json`"), (101, "`Monitor`")])
def test_the_notice_lists_its_tasks(engine, path, clock, capsys, count, rest):
    ids = []
    for _ in range(count):
        ids.insert(0, engine.spawn_task(name="transfer", params={}).task_id)
        for step in ("first", "second"):
            new = NewDiscrepancy(DiscrepancyKind.ANSWER, step, "{}")
            engine.database.write(partial(discrepancies.note, task_id=ids[0], new=new))
        clock.advance(1)
    sound = engine.spawn_task(name="transfer", params={}).task_id
    [notice] = notices(engine)
    assert ", ".join(each[-8:] for each in ids[:20]) in notice.advice
    assert notice.advice.endswith(rest or ids[-1][-8:])
    assert f"  → {notice.advice}" in map(plain, verdict(look(engine), clock()))
    listed = run_command(capsys, "tasks", path, f"--filter={notice.filter}", "--limit=200", "--json").out
    assert [each for each in (*ids, sound) if each in listed] == ids[:100]
    assert look(engine).discrepancies[0].task_ids == tuple(ids)


def test_the_notice_says_at_least_if_it_has_not_read_all(engine, monkeypatch):
    monkeypatch.setattr("dura.store.queries.discrepancies._MAX_STORE_DISCREPANCIES", 2)
    for _ in range(3):
        with_other_arguments(engine)
    assert "in the latest of at least 2 such tasks" in plain(notices(engine)[0].text)


def test_the_same_call_again_changes_nothing_and_another_one_takes_its_place(engine, clock):
    task_id, note = with_other_arguments(engine)
    before = dump(engine.db_path)
    clock.advance(60)
    note("bob")
    assert dump(engine.db_path) == before
    note("eve")
    [call] = look(engine, task_id).task.other_arguments
    assert (json.loads(call.unused)["to"], call.at) == ("eve", clock())


def test_cleanup_ends_the_notice_with_its_task(engine, clock):
    task_id, _ = with_other_arguments(engine)
    engine.cancel_task(look(engine, task_id).task.other_arguments[0].child_id)
    clock.advance(60)
    assert engine.cleanup(ttl=timedelta(seconds=1)) == 2
    assert notices(engine) == []


def test_the_commands_show_it_without_secrets_and_the_check_passes(engine, path, clock, capsys):
    with Monitor(path) as monitor:
        clock.moment = monitor.snapshot().taken_at
    task_id, _ = with_other_arguments(engine)
    engine.cancel_task(look(engine, task_id).task.other_arguments[0].child_id)
    page = run_command(capsys, "task", path, task_id).out
    assert "hunter2" not in page
    assert page.index("Arguments of mail") < page.index('"ann"') < page.index('"bob"')
    [call] = json.loads(run_command(capsys, "task", path, task_id, "--json").out)["other_arguments"]
    assert (call["used"]["to"], call["unused"]["to"], call["unused"]["token"]) == ("ann", "bob", MARK)
    assert "got an existing task that has other arguments" in run_command(capsys, "status", path).out
    assert run_command(capsys, "status", path, "--check").code == 0


@pytest.mark.sqlite
def test_a_file_from_before_the_other_kinds_still_shows_its_spawns(path, clock):
    with closing(DurableEngine(path, clock=clock)) as engine:
        task_id, _ = with_other_arguments(engine)
    take_back(path, 16)
    with Monitor(path, clock=clock) as monitor:
        seen = monitor.snapshot(with_verdict(Want(task_id=task_id)))
    assert [each.kind for each in (*seen.discrepancies, *seen.task.discrepancies)] == ["spawn", "spawn"]
    assert [each.latest_step for each in seen.other_arguments] == ["mail"]
