"""Parents and children in the monitor and in the commands."""

import json
from collections.abc import Iterator
from dataclasses import dataclass
from datetime import timedelta

import pytest

from dura import Context, Dura, GiveUp, Question
from dura.cli import main
from dura.redaction import MARK
from dura.testing import Sandbox
from support.postgres.server import LocalServer
from support.processes.sandboxes import sandbox_on
from support.stores.clocks import ManualClock
from support.stores.stores import Address, rows
from tui.support.harness import Screen, caught_up, go_to, rows_shown, running, says, table, until

app = Dura("families.db")


@app.task
def nightly(ctx: Context) -> None:
    ctx.map("import", page, range(12))


@app.task
def page(ctx: Context, number: int) -> None:
    if number == 11:
        raise GiveUp("no title")
    if number > 8:
        ctx.gather(*(ctx.scope(side).spawn(picture, "hunter2") for side in "ab"))


@app.task
def picture(ctx: Context, password: str) -> None:
    ctx.poll("scaled", bool, every=30)


@app.task
def contract(ctx: Context, is_new: bool) -> list[bool]:
    if is_new:
        ctx.restart(False)
    return ctx.ask_all(Question("legal", "Legal?"), Question("finance", "Affordable?"))


@dataclass
class Store:
    sandbox: Sandbox
    path: Address
    parent: str
    capsys: pytest.CaptureFixture[str]

    def dura(self, command: str, *arguments: str) -> str:
        assert main([command, str(self.path), *arguments]) == 0
        return self.capsys.readouterr().out

    def pages(self, state: str) -> list[str]:
        found = rows(self.path, "SELECT task_id FROM tasks WHERE task_name = 'page' AND state = ?", state)
        return [task_id for (task_id,) in found]


@pytest.fixture
def store(
    server: LocalServer | None, clock: ManualClock, capsys: pytest.CaptureFixture[str]
) -> Iterator[Store]:
    with sandbox_on(server, clock.moment) as sandbox:
        parent = nightly.spawn().task_id
        sandbox.drain()
        yield Store(sandbox, app.engine.db_path, parent, capsys)


async def press_on(pilot: Screen, row: str, *keys: str) -> None:
    await until(pilot, lambda: row in table(pilot).keys)
    table(pilot).move_to(row)
    await caught_up(pilot)
    await pilot.press(*keys)


def test_a_parent_is_printed_with_its_children_and_the_progress_of_all_generations(store: Store) -> None:
    printed = store.dura("task", store.parent)
    for words in (
        "waits for 2 of 12 children",
        "10 of 16 descendants ended  1 failed",
        "\n  ✗ page",
        f"filter parent:{store.parent} state:completed",
    ):
        assert words in printed
    assert "dura." not in printed
    assert "hunter2" not in printed


def test_the_family_is_in_the_json_and_is_counted_up_to_a_bound(
    store: Store, monkeypatch: pytest.MonkeyPatch
) -> None:
    found = json.loads(store.dura("task", store.parent, "--json"))
    assert found["task"]["remaining"] == {"kind": "child", "count": 2, "total": 12}
    assert found["family"]["tree"][-1]["params"] == {"number": 11}
    assert (found["family"]["sleeping"], found["family"]["capped"]) == (6, False)
    monkeypatch.setattr("dura.monitor.task.relatives.MAX_COUNTED_DESCENDANTS", 5)
    assert "of ≥5 children ended" in store.dura("task", store.parent)


def test_lists_say_in_words_what_is_left(store: Store) -> None:
    printed = store.dura("sleeping") + store.dura("tasks")
    for words in ("2 of 12 children", "2 tasks", "its next poll", "83%"):
        assert words in printed
    assert "dura." not in printed


@pytest.mark.parametrize("length", [8, 32])
def test_the_filter_finds_the_children_of_a_task(store: Store, length: int) -> None:
    found = store.dura("tasks", "--json", "--filter", f"parent:{store.parent[-length:]} state:sleeping")
    assert {task["task_id"] for task in json.loads(found)["tasks"]} == set(store.pages("sleeping"))


def test_a_child_that_goes_on_says_whose_it_was(store: Store) -> None:
    store.dura("cancel", store.parent, "--keep-children", "--no-undo", "--yes")
    child, _ = store.pages("sleeping")
    assert f"child of nightly {store.parent[-8:]} (cancelled)" in store.dura("task", child)
    store.sandbox.now += timedelta(days=36_500)  # The command has used the machine's clock.
    app.engine.cleanup()
    assert f"child of {store.parent[-8:]} (removed)" in store.dura("task", child)


async def test_keys_lead_to_a_child_and_back_and_act_on_the_one_under_the_cursor(
    store: Store, clock: ManualClock
) -> None:
    [failed] = store.pages("failed")
    async with running(store.path, clock) as pilot:
        await go_to(pilot, "5", store.parent)
        await pilot.press("enter")
        await press_on(pilot, f"task\0{failed}", "enter")
        await says(pilot, "parent nightly", "no title")
        await pilot.press("escape")
        await press_on(pilot, f"task\0{failed}", "R", "y")
        await says(pilot, "waits for 3 of 12 children")
        await press_on(pilot, "children\0import\0completed", "enter")
        await until(pilot, lambda: rows_shown(pilot) == 9)


async def test_a_plan_names_a_descendant_and_hides_its_secrets(store: Store, clock: ManualClock) -> None:
    parent = store.pages("sleeping")[0]
    (done,), (left,) = rows(store.path, "SELECT task_id FROM tasks WHERE parent_id = ?", parent)
    app.engine.cancel_task(done)
    async with running(store.path, clock) as pilot:
        await go_to(pilot, "5", parent)
        await pilot.press("c")
        await says(pilot, "The descendant picture", f"{MARK} {left[-8:]} will")


async def test_each_of_several_questions_is_answered_on_its_line(store: Store, clock: ManualClock) -> None:
    handle = contract.spawn(True)
    store.sandbox.drain()
    async with running(store.path, clock) as pilot:
        await go_to(pilot, "5", handle.task_id)
        await pilot.press("enter")
        await says(pilot, "waits for 2 answers", "round 1", "restarted")
        await press_on(pilot, "step\0finance", "enter", "down", "down", "y")
        await says(pilot, "waits for 1 answer")
        await press_on(pilot, "step\0legal", "enter", "down", "y")
        await says(pilot, "waits for a worker")
    assert handle.result() == [True, False]
