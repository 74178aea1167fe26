"""The commands in the guide to undo steps get tasks going again after a typo."""

import re
import shlex
from contextvars import Context as Variables
from typing import Any

import pytest

from dura import Context, Dura, EventTimeout, GiveUp, TaskFailed
from dura.cli import main
from dura.testing import Sandbox
from releases.manual.manuals import manuals

GUIDE = "docs/howto/undo.md"
manual = manuals(GUIDE)


@pytest.mark.parametrize(
    ("step", "trouble", "answer", "effects"),
    [
        ("charge", None, None, "charge refund"),
        ("charge", TimeoutError, "fail", "charge refund"),
        ("ship", None, None, "charge ship"),
        ("ship", GiveUp, None, "charge refund"),
        ("ship", ConnectionError, "fail", "charge refund"),
        ("ship", TimeoutError, "again", "charge ship"),
    ],
)
def test_the_paid_order_ends_shipped_or_refunded(
    manual, step: str, trouble: Any, answer: str | None, effects: str
) -> None:
    """Without other trouble, the order is cancelled during the step. A timeout loses only the reply."""
    ledger: dict[tuple[str, ...], str] = {}
    troubled = {step}

    def service(name: str) -> Any:
        def call(*keys: str) -> None:
            if name not in troubled or trouble in (None, TimeoutError):
                ledger[name, *keys] = name
            if name in troubled:
                if trouble:
                    raise trouble(name)
                Variables().run(placed.cancel)

        return call

    names = {"__name__": "orders"} | {name: service(name) for name in ("charge", "refund", "ship")}
    exec(manual.block_with(GUIDE, "def order"), names)
    with Sandbox() as sandbox:
        placed = names["order"].spawn("o1")
        sandbox.advance(days=1)
        troubled.clear()
        if answer:
            names["app"].answer(placed, answer)
            sandbox.drain()
        assert placed.status() in ("completed", "failed", "cancelled")
    assert list(ledger.values()) == effects.split()


def trips(ledger: list[str], typo: str = "", **options: Any) -> tuple[Dura, Any]:
    """Return a version of the application, and its task. `typo` says where that version raises `NameError`."""
    app = Dura("trips.db", **options)

    @app.task
    def trip(ctx: Context) -> None:
        ctx.step("book", ledger.append, "book")
        if typo == "above":
            raise NameError("flihgt")
        ctx.on_failure("cancel", ledger.append, "cancel")
        ctx.step("confirm", str)
        ctx.sleep("wait", "1h")
        if typo == "below":
            raise NameError("adress")
        ctx.step("mail", ledger.append, "mail")

    return app, trip


def run(command: str, app: Dura, task_id: str = "") -> None:
    real = dict.fromkeys(("trips.db", "orders.db"), str(app.engine.db_path)) | {"ID": task_id}
    assert main([real.get(word, word) for word in shlex.split(command)[1:]]) == 0


def test_one_command_resumes_all_trips(manual) -> None:
    ledger: list[str] = []
    command = manual.block_with(GUIDE, "trips.db --filter")
    with Sandbox() as sandbox:
        app, trip = trips(ledger, "below", attempts=3, ask_before_undo=True)
        handles = [trip.spawn() for _ in range(3)]
        sandbox.advance(days=1)
        sandbox.add(trips(ledger)[0])
        run(command, app)
        sandbox.advance(days=36_500)  # The command has used the real clock.
        assert [each.status() for each in handles] == ["completed"] * 3
    assert ledger == ["book"] * 3 + ["mail"] * 3


def test_one_answer_resumes_a_paid_order_with_a_typo_in_its_irreversible_step(manual):
    def typo(*keys):
        raise NameError("adress")

    command = manual.block_with(GUIDE, "dura answer orders.db")
    names = {"__name__": "orders", "charge": print, "refund": print, "ship": typo}
    exec(manual.block_with(GUIDE, "def order"), names)
    with Sandbox() as sandbox:
        placed = names["order"].spawn("o1")
        sandbox.advance(days=1)
        names["ship"] = print
        run(command, names["app"])
        sandbox.advance(days=36_500)  # The command has used the real clock.
        assert placed.status() == "completed"


@pytest.mark.parametrize(("row", "then"), [("Run the undo steps", "cancel"), ("Resume the task", "mail")])
def test_a_requeue_undoes_or_resumes_a_trip_whose_undoing_has_failed(manual, row: str, then: str) -> None:
    ledger: list[str] = []
    [command] = re.findall(rf"^\| {row}.*\| `(.+)` \|$", manual.files[GUIDE], re.MULTILINE)
    with Sandbox() as sandbox:
        app, trip = trips(ledger)
        handle = trip.spawn()
        sandbox.drain()
        sandbox.add(trips(ledger, "above", ask_before_undo=False)[0])
        sandbox.advance(days=1)
        with pytest.raises(TaskFailed, match="UndoFailed"):
            handle.result()
        sandbox.add(trips(ledger)[0])
        run(command, app, handle.task_id)
        sandbox.advance(days=36_500)  # The command has used the real clock.
    assert ledger == ["book", then]


@pytest.mark.parametrize("give_up_on", [(), EventTimeout])
def test_a_timeout_uses_up_the_attempts_unless_the_task_gives_up_on_it(give_up_on: Any) -> None:
    ledger: list[str] = []
    with Sandbox() as sandbox:
        app = Dura("trips.db", attempts=40, ask_before_undo=True)

        @app.task(give_up_on=give_up_on)
        def trip(ctx: Context) -> None:
            ctx.on_failure("cancel", ledger.append, "cancel")
            ctx.wait_for_event("paid", timeout="1h")

        trip.spawn()
        sandbox.advance(hours=2)
        assert ledger == (["cancel"] if give_up_on else [])
        sandbox.advance(days=1)
    assert ledger == ["cancel"]
