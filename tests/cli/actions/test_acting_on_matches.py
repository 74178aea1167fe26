"""`requeue`, `cancel` and `wake` with `--filter`."""

import sys
from collections.abc import Callable
from datetime import timedelta
from uuid import UUID

import pytest

from cli.program.shop import Command, Done, Shop
from dura import Context, Dura, DurableEngine, GiveUp
from dura.cli import run_action
from support.processes.sandboxes import sandbox_on
from support.stores.claims import claim
from support.stores.stores import Address, dump

pytestmark = pytest.mark.server


def changed(done: Done) -> list[str]:
    return [each["task_id"] for each in done.json["outcomes"] if each["done"]]


def confirm(monkeypatch: pytest.MonkeyPatch, meanwhile: Callable[[], object], answer: str = "y") -> None:
    """Let the command ask as on a terminal. `meanwhile` happens while the operator reads the question."""

    def ask(_: str) -> str:
        meanwhile()
        return answer

    monkeypatch.setattr(run_action, "is_terminal", lambda stream: stream is sys.stdin)
    monkeypatch.setattr(run_action, "ask", ask)


def test_each_command_takes_the_matches_that_it_can_change(dura: Command, shop: Shop) -> None:
    def act(action: str, line: str) -> list[str]:
        done = dura(action, shop.path, "--filter", line, "--json")
        assert done.code == 0
        return changed(done)

    assert act("wake", "name:*") == [shop.backing_off, shop.delayed]
    assert act("requeue", "name:*") == [shop.failed]
    assert act("requeue", "state:cancelled,completed") == [shop.cancelled]
    assert act("cancel", "name:charge_order,nightly") == [shop.waiting, shop.running]
    entry = dura("audit", shop.path, "--json").json["audit"][0]["value"]
    assert entry["target"] == "2 tasks that match name:charge_order,nightly"


@pytest.mark.parametrize("action", ["requeue", "cancel", "wake"])
def test_a_filter_that_is_empty_or_finds_nothing_changes_nothing(
    dura: Command, shop: Shop, action: str
) -> None:
    before = dump(shop.path)
    for words in ([], ["--filter", " "], ["--filter", "status:failed"], [shop.failed, "--filter", "name:*"]):
        assert dura(action, shop.path, *words).code == 2
    done = dura(action, shop.path, "--filter", "state:completed")
    assert (done.code, done.out) == (1, "")
    assert f"no tasks to {action} that match state:completed" in done.err
    assert dump(shop.path) == before


def test_an_id_may_have_the_dashes_of_a_uuid(dura: Command, shop: Shop) -> None:
    task_id = dura("tasks", shop.path, "--json").json["tasks"][0]["task_id"]
    assert dura("task", shop.path, str(UUID(task_id)), "--json").json["task"]["task_id"] == task_id


def test_ids_may_follow_options_and_two_dashes(dura: Command, shop: Shop) -> None:
    assert dura("cancel", shop.path, "--reason", "late", "--", shop.pending).code == 0


def test_wake_asks_only_about_the_matches_of_a_filter(
    dura: Command, shop: Shop, monkeypatch: pytest.MonkeyPatch
) -> None:
    confirm(monkeypatch, lambda: None, "n")
    assert "not confirmed" in dura("wake", shop.path, "--filter", "name:*").err
    assert dura("wake", shop.path, shop.delayed, shop.backing_off).code == 0


def test_a_task_that_has_failed_again_since_the_search_is_left_alone(
    dura: Command, engine: DurableEngine, path: Address, monkeypatch: pytest.MonkeyPatch
) -> None:
    def fail_next() -> None:
        engine.fail_run(run_id=claim(engine).run_id, reason={}, retryable=False)

    first, second = (engine.spawn_task(name="a", params=None).task_id for _ in range(2))
    fail_next()
    fail_next()
    confirm(monkeypatch, lambda: (engine.requeue_task(first), fail_next()))
    done = dura("requeue", path, "--filter", "name:a", "--json")
    assert (done.code, changed(done)) == (1, [second])
    assert engine.get_task(first).state == "failed"


@pytest.mark.parametrize(
    ("line", "code", "state"), [("state:pending", 1, "running"), ("name:a", 0, "cancelled")]
)
def test_a_task_that_has_begun_since_the_search_is_cancelled_only_if_it_still_matches(
    dura: Command,
    engine: DurableEngine,
    path: Address,
    monkeypatch: pytest.MonkeyPatch,
    line: str,
    code: int,
    state: str,
) -> None:
    ids = [engine.spawn_task(name="a", params=None).task_id for _ in range(2)]
    confirm(monkeypatch, lambda: claim(engine))
    assert dura("cancel", path, "--filter", line).code == code
    assert [engine.get_task(each).state for each in ids] == [state, "cancelled"]


def test_a_task_that_has_woken_up_since_the_search_counts_as_done(
    dura: Command, engine: DurableEngine, path: Address, monkeypatch: pytest.MonkeyPatch
) -> None:
    ids = [
        engine.spawn_task(name="a", params=None, available_after=timedelta(days=36_500)).task_id for _ in "12"
    ]
    confirm(monkeypatch, lambda: engine.wake_task(ids[0]))
    done = dura("wake", path, "--filter", "name:a")
    assert done.code == 0
    assert f"a {ids[0]} is already pending" in done.out


def test_a_family_that_matches_is_cancelled_and_requeued_once(dura: Command, server: object) -> None:
    with sandbox_on(server) as sandbox:
        app = Dura("app.db")

        @app.task
        def child(ctx: Context) -> None:
            ctx.wait_for_event("go")

        @app.task
        def parent(ctx: Context) -> None:
            child.spawn().result()

        handle = parent.spawn()
        sandbox.drain()
        path = app.engine.db_path
        done = dura("cancel", path, "--filter", "name:*", "--no-undo", "--json")
        assert (done.code, len(changed(done))) == (0, 2)
        done = dura("requeue", path, "--filter", "state:cancelled", "--json")
        assert (done.code, len(changed(done))) == (0, 2)
        app.emit("go")
        sandbox.drain()
        assert app.engine.get_task(handle.task_id).state == "completed"


def test_a_task_that_was_undone_is_replaced_only_once(dura: Command, server: object) -> None:
    with sandbox_on(server) as sandbox:
        app = Dura("app.db")

        @app.task
        def order(ctx: Context) -> None:
            ctx.on_failure("refund", int)
            raise GiveUp("no stock")

        order.spawn()
        sandbox.drain()
        assert dura("requeue", app.engine.db_path, "--filter", "name:order").code == 0
        assert "no tasks to requeue" in dura("requeue", app.engine.db_path, "--filter", "name:order").err


def test_a_negated_state_does_not_bring_back_cancelled_tasks(dura, shop):
    assert changed(dura("requeue", shop.path, "--filter", "name:* -state:completed", "--json")) == [
        shop.failed
    ]


def test_the_question_counts_the_matches_that_it_does_not_list(dura, engine, path, monkeypatch):
    for _ in range(22):
        engine.spawn_task(name="a", params=None)
    questions = []
    monkeypatch.setattr(run_action, "is_terminal", lambda stream: stream is sys.stdin)
    monkeypatch.setattr(run_action, "ask", lambda question: questions.append(question) or "n")
    assert "and 2 more" in dura("cancel", path, "--filter", "name:a").err
    assert questions == ["cancel these 22 tasks? [y/N] "]
