"""What a command acts on or prints is all that there is, however slow reading is. Otherwise the command fails."""

import math
from contextlib import closing
from typing import Any

import pytest

from cli.program.shop import Command, Shop
from dura import DurableEngine
from dura.app.dry_run.write_guard import TaskFinder
from dura.db import read_transaction
from dura.monitor import Monitor
from dura.monitor.format import task_labels
from dura.monitor.lists.tasks import filter_and_page
from dura.records import TaskQuery, Want
from support.processes.slow_reads import limit_parts_to
from support.stores.stores import Address, rows


@pytest.fixture
def mails(engine: DurableEngine, monkeypatch: pytest.MonkeyPatch) -> list[str]:
    """The ids of more tasks, in more queues, than the monitor sorts or lists at once. It has no time to read them either."""
    limit_parts_to(monkeypatch, -1)
    monkeypatch.setattr("dura.cli.open_and_print._PAGE", 5)
    for limit in ("_MAX_QUEUES", "_MAX_PAGE_TASKS"):
        monkeypatch.setattr(filter_and_page, limit, 2)
    monkeypatch.setattr(task_labels, "_SECONDS_FOR_LONG", -1)
    return [
        engine.spawn_task(name=f"mail_{n:02}", params="x" * 3_000, queue=f"queue_{n % 3}").task_id
        for n in range(12)
    ]


def test_actions_on_a_filter_reach_every_match(
    dura: Command, path: Address, engine: DurableEngine, mails: list[str]
) -> None:
    for action, state in (("cancel", "pending"), ("requeue", "cancelled"), ("cancel", "pending")):
        done = dura(action, path, "--filter", f"state:{state}", "--json")
        assert (done.code, {each["task_id"] for each in done.json["outcomes"]}) == (0, set(mails))
    assert dura("cleanup", path, "--older-than", "0s", "--dry-run", "--json").json["cancelled"] == len(mails)
    assert dura("cleanup", path, "--filter", "name:mail_*").code == 0
    assert engine.task_counts_by_state() == {}


def test_an_export_has_every_task_in_order_with_its_parameters(
    dura: Command, path: Address, mails: list[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(filter_and_page, "_MAX_SORTED_TASKS", 3)
    listed = dura("tasks", path, "--sort", "name", "--json").json
    assert [task["task_id"] for task in listed["tasks"]] == mails
    assert all(task["params"] for task in listed["tasks"])
    assert (listed["truncated"], listed["next_page"]) == ([], None)


@pytest.mark.parametrize("command", ["state", "audit", "sleeping", "leases", "events", "questions"])
def test_a_list_is_the_same_on_a_busy_machine(
    dura: Command, shop: Shop, monkeypatch: pytest.MonkeyPatch, command: str
) -> None:
    usual = dura(command, shop.path, "--json").json
    limit_parts_to(monkeypatch, -1)
    monkeypatch.setattr("dura.monitor.lists.tasks.events_and_approvals._MAX_READ_ROWS", 1)
    monkeypatch.setattr("dura.monitor.lists.tasks.events_and_approvals._MAX_QUESTIONS", 0)
    monkeypatch.setattr("dura.monitor.lists.store.state.MAX_NAMESPACES", 1)
    busy = dura(command, shop.path, "--json").json
    assert busy | {"taken_at": None} == usual | {"taken_at": None}


def test_a_part_of_an_id_finds_all_tasks_that_have_it(dura: Command, path: Address, mails: list[str]) -> None:
    shared = mails[0][:4]
    done = dura("cancel", path, shared)
    assert (done.code, mails[-1] in done.err) == (1, True)
    assert rows(path, "SELECT DISTINCT state FROM tasks") == [("pending",)]
    with closing(TaskFinder(str(path), None)) as finder:
        assert {task.task_id for task in finder.find_tasks(shared, 20)} == set(mails)


@pytest.mark.usefixtures("mails")
@pytest.mark.parametrize("words", [["cancel", "--filter", "name:*"], ["tasks", "--json"]])
def test_a_command_that_cannot_read_everything_fails_and_does_nothing(
    dura: Command, path: Address, monkeypatch: pytest.MonkeyPatch, words: list[str]
) -> None:
    monkeypatch.setattr(read_transaction, "COMPLETE_SECONDS", -1)
    done = dura(words[0], path, *words[1:])
    assert (done.code != 0, "would be incomplete" in done.err, "mail" in done.out) == (True, True, False)
    assert rows(path, "SELECT DISTINCT state FROM tasks") == [("pending",)]


def test_the_monitors_pages_skip_nothing_if_the_time_is_over_after_the_search(
    path: Address, mails: list[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    limit_parts_to(monkeypatch, 600)
    task_rows = filter_and_page.task_rows

    def late(tx: read_transaction.ReadTransaction, *others: Any) -> Any:
        tx._deadline = -math.inf
        return task_rows(tx, *others)

    monkeypatch.setattr(filter_and_page, "task_rows", late)
    listed, after = [], None
    with Monitor(path) as monitor:
        for _ in range(len(mails) // 2):
            page = monitor.snapshot(Want(tasks=TaskQuery(sort="oldest", after=after))).tasks
            assert page is not None
            listed += [task.task_id for task in page.tasks]
            after = page.next_page
    assert (listed, after) == (mails, None)
