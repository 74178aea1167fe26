"""The dialogs of requeue, cancel and set-result show the plan, and no key confirms a risk before it was on the screen."""

import threading
from collections.abc import Iterator
from typing import Any

import pytest
from textual.events import Key

from dura import Context, Dura, DurableEngine, GiveUp, Step, StepFailed, StoreBusy, process_task
from dura.actions.cancel import Cancel
from dura.actions.requeue import Requeue
from dura_tui.actions import bulk, writer
from dura_tui.actions.selection import Target
from dura_tui.dialogs.actions import preview
from support.stores.clocks import ManualClock
from support.stores.stores import Address, rows
from tui.support.button import LIT
from tui.support.clicking import click
from tui.support.harness import (
    Screen,
    caught_up,
    go_to,
    in_dialog,
    monitor,
    running,
    says,
    table,
    text,
    unbroken,
    until,
)
from tui.support.settling import LONGEST

pytestmark = pytest.mark.slow

REFUNDED = "will retry 'ship' and continue from there, although step 'refund' already ran after its failure."


class Shop:
    """Orders whose shipping fails until it is repaired. The ledger has their effects."""

    def __init__(self, path: Address, engine: DurableEngine) -> None:
        self.path, self.engine, self.app = path, engine, Dura(path)
        self.app.use(engine)
        self.ledger: list[str] = []
        self.broken = True
        effect = self.ledger.append

        def ship() -> None:
            if self.broken:
                raise GiveUp("no van")
            effect("ship")

        @self.app.task
        def plain(ctx: Context) -> None:
            ctx.step("charge", effect, "charge")
            ctx.step("ship", ship)

        @self.app.task
        def refunding(ctx: Context, number: int = 0) -> None:
            ctx.step("charge", effect, "charge")
            try:
                ctx.step(Step("ship", attempts=1), ship)
            except StepFailed:
                ctx.step("refund", effect, "refund")
                raise

        @self.app.task
        def undone(ctx: Context) -> None:
            ctx.step("charge", effect, "charge")
            ctx.on_failure("refund", effect, "refund")
            ctx.step("ship", ship)

        @self.app.task
        def waiting(ctx: Context) -> None:
            ctx.step("charge", effect, "charge")
            ctx.on_failure("refund", effect, "refund")
            ctx.sleep("rest", 3600)

        @self.app.task
        def parent(ctx: Context) -> None:
            ctx.map("children", refunding, [1])

        self.tasks = {each.name: each for each in (plain, refunding, undone, waiting, parent)}

    def run(self, name: str) -> str:
        task_id: str = self.tasks[name].spawn().task_id
        self.drain()
        return task_id

    def drain(self) -> None:
        while claimed := self.engine.claim_task(worker_id="w"):
            process_task(self.engine, handlers=self.app.handlers(), task=claimed)

    def states(self) -> list[str]:
        return [state for (state,) in rows(self.path, "SELECT state FROM tasks ORDER BY task_id")]


@pytest.fixture
def orders(path: Address, engine: DurableEngine) -> Shop:
    return Shop(path, engine)


@pytest.fixture
def gate(monkeypatch: pytest.MonkeyPatch) -> Iterator[threading.Event]:
    """The dialogs read no plan while it is closed, as it is at first."""
    opened, read = threading.Event(), writer.read_plans

    def held(*arguments: Any) -> Any:
        assert opened.wait(LONGEST)
        return read(*arguments)

    monkeypatch.setattr(writer, "read_plans", held)
    yield opened
    opened.set()


def type_ahead(pilot: Screen, *keys: str) -> None:
    for key in keys:
        monitor(pilot).post_message(Key(key, key if len(key) == 1 else None))


async def shows(pilot: Screen, *words: str) -> None:
    """Wait until the dialog shows these words, wherever it breaks its lines."""
    await until(pilot, lambda: len(pilot.app.screen_stack) > 1 and all(w in in_dialog(pilot) for w in words))


@pytest.mark.parametrize(
    ("name", "warning"),
    [
        ("refunding", f"It {REFUNDED}"),
        ("parent", REFUNDED),
        ("undone", "It may run the finished step 'charge' again, with new idempotency keys."),
    ],
)
async def test_keys_typed_ahead_do_not_confirm_a_risk(
    name: str, warning: str, orders: Shop, clock: ManualClock
) -> None:
    task_id = orders.run(name)
    async with running(orders.path, clock) as pilot:
        await go_to(pilot, "5", task_id)
        type_ahead(pilot, "R", "y", "y")
        await shows(pilot, warning, "Nothing was done yet")
        await caught_up(pilot)
        assert set(orders.states()) == {"failed"}
        await pilot.press("y")
        await says(pilot, "✓ ")
        assert warning in unbroken(pilot)
    assert "pending" in orders.states()


async def test_a_key_right_after_the_warning_is_too_early_and_a_click_in_time_is_not(
    orders: Shop, clock: ManualClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    task_id = orders.run("refunding")
    monkeypatch.setattr(preview, "_NOTICE_SECONDS", 3600.0)
    async with running(orders.path, clock) as pilot:
        await go_to(pilot, "5", task_id)
        await pilot.press("R", "y")
        await shows(pilot, "Nothing was done yet")
        monkeypatch.setattr(preview, "_NOTICE_SECONDS", 0.0)
        await click(pilot, f"{LIT}Requeue")
        await says(pilot, "✓ requeued")


async def test_a_harmless_requeue_that_was_typed_ahead_waits_for_its_plan_and_asks_nothing(
    orders: Shop, clock: ManualClock, gate: threading.Event
) -> None:
    task_id = orders.run("plain")
    async with running(orders.path, clock) as pilot:
        await go_to(pilot, "5", task_id)
        type_ahead(pilot, "R", "y")
        await shows(pilot, "Checking what will happen")
        assert orders.states() == ["failed"]
        gate.set()
        await says(pilot, "✓ requeued")
    orders.broken = False
    orders.drain()
    assert orders.ledger == ["charge", "ship"]


def test_the_report_of_many_keeps_the_command_of_a_warning_whole() -> None:
    target = Target(task_id="0123456789abcdef", name="order")
    reasons: dict[str, bulk.Reason] = {}
    why = "A failure may fail order 89abcdef again. Run `dura requeue s.db 0123456789abcdef`."
    bulk._note(reasons, why, target, moved=False, warns=True)
    assert list(reasons) == ["A failure may fail … again. Run `dura requeue s.db 0123456789abcdef`."]


async def test_a_risk_that_arises_after_the_plan_was_shown_is_refused(
    orders: Shop, clock: ManualClock, gate: threading.Event
) -> None:
    task_id = orders.run("parent")
    [(child,)] = rows(orders.path, "SELECT task_id FROM tasks WHERE task_name = 'refunding'")
    orders.engine.requeue_task(child, keep_checkpoints=False, allow="*")
    gate.set()
    async with running(orders.path, clock) as pilot:
        await go_to(pilot, "5", task_id)
        await pilot.press("R")
        await shows(pilot, "will continue.")
        gate.clear()
        orders.drain()
        type_ahead(pilot, "y")
        await shows(pilot, "may repeat more steps than were shown")
        gate.set()
        await shows(pilot, REFUNDED)
    assert orders.states() == ["failed", "failed"]


async def test_a_plan_that_cannot_be_read_holds_up_a_requeue_but_no_cancellation(
    orders: Shop, clock: ManualClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    def fail(*_: object) -> None:
        raise StoreBusy("the store is busy")

    failed, waiting = orders.run("plain"), orders.run("waiting")
    monkeypatch.setattr(Cancel, "plan", fail)
    async with running(orders.path, clock) as pilot:
        await go_to(pilot, "5", waiting)
        await pilot.press("c")
        await shows(pilot, "Cannot check what will happen: the store is busy")
        await pilot.press("y")
        await says(pilot, "will be cancelled once a worker")
        await go_to(pilot, "5", failed)
        with monkeypatch.context() as patched:
            patched.setattr(Requeue, "plan", fail)
            await pilot.press("R", "y")
            await shows(pilot, "Cannot check what will happen")
        assert orders.engine.get_task(failed).state == "failed"
        await pilot.press("y")  # It reads the plan again.
        await shows(pilot, "keeping the finished step")
        await pilot.press("y")
        await says(pilot, "✓ requeued")


async def test_the_plan_of_a_cancellation_follows_the_choice(orders: Shop, clock: ManualClock) -> None:
    task_id = orders.run("waiting")
    async with running(orders.path, clock) as pilot:
        await go_to(pilot, "5", task_id)
        await pilot.press("c")
        await shows(pilot, "It will run the undo step 'refund', and then be cancelled.")
        await pilot.press("down")
        await shows(pilot, "without running the undo step 'refund'", "step 'charge', which stays done")
        await pilot.press("y")
        await says(pilot, "✓ cancelled")
    orders.drain()
    assert orders.ledger == ["charge"]


async def test_a_second_cancellation_can_give_up_the_undo_steps(orders: Shop, clock: ManualClock) -> None:
    task_id = orders.run("waiting")
    orders.engine.cancel_task(task_id)
    async with running(orders.path, clock) as pilot:
        await go_to(pilot, "5", task_id)
        await pilot.press("c", "down")
        await shows(pilot, "● Cancel now", "without running the undo step 'refund'")
        await pilot.press("y")
        await says(pilot, "✓ cancelled")
    orders.drain()
    assert orders.ledger == ["charge"]


async def test_the_plan_of_a_cancellation_names_the_waiting_parent(orders: Shop, clock: ManualClock) -> None:
    @orders.app.task
    def order(ctx: Context) -> None:
        ctx.on_failure("give back", print)
        orders.tasks["plain"].options(delay="1d").spawn().result()

    parent_id = order.spawn().task_id
    orders.drain()
    [(child_id,)] = rows(orders.path, "SELECT task_id FROM tasks WHERE parent_id IS NOT NULL")
    async with running(orders.path, clock) as pilot:
        await go_to(pilot, "5", child_id)
        await pilot.press("c")
        await shows(pilot, f"order {parent_id[-8:]}", "will get TaskFailed", "undo step 'give back'")


async def test_a_result_for_a_refunded_order_is_warned_about(orders: Shop, clock: ManualClock) -> None:
    task_id = orders.run("refunding")
    async with running(orders.path, clock) as pilot:
        await go_to(pilot, "5", task_id)
        await pilot.press("enter")
        table(pilot).move_to("step\0ship")
        await pilot.press("H")
        await shows(pilot, REFUNDED)
        assert "keeping" not in in_dialog(pilot)


async def test_a_parent_that_is_requeued_alone_leaves_its_child_failed(orders, clock):
    task_id = orders.run("parent")
    async with running(orders.path, clock) as pilot:
        await go_to(pilot, "5", task_id)
        await pilot.press("R")
        await pilot.press("down")
        await shows(pilot, "● Resume without children")
        await pilot.press("y")
        await says(pilot, "✓ requeued")
    states = dict(rows(orders.path, "SELECT task_name, state FROM tasks"))
    assert states == {"parent": "pending", "refunding": "failed"}


async def test_a_task_that_has_changed_before_its_plan_was_read_does_not_hold_up_the_others(
    orders, clock, gate
):
    changed, other = orders.run("plain"), orders.run("plain")
    async with running(orders.path, clock) as pilot:
        await go_to(pilot, "5", changed)
        type_ahead(pilot, "asterisk", "R")
        await shows(pilot, "Checking what will happen")
        orders.engine.requeue_task(changed)
        orders.drain()
        gate.set()
        await shows(pilot, "Requeues 1 task", "refused for 1 task")
        await pilot.press("y")
        await shows(pilot, "Requeued 1 task, skipped 1")
    assert [orders.engine.get_task(each).state for each in (changed, other)] == ["failed", "pending"]


def test_the_report_of_many_keeps_refusals_and_warnings_apart_beyond_its_limit(monkeypatch):
    monkeypatch.setattr(bulk, "_REASONS_KEPT", 1)
    target, reasons = Target(task_id="0123456789abcdef", name="order"), {}
    for why, warns in [("first", False), ("second", False), ("third", True), ("fourth", True)]:
        bulk._note(reasons, why, target, moved=False, warns=warns)
    counts = {reason.text: reason.count for reason in reasons.values()}
    assert counts == {"first": 1, "other reasons": 1, "other warnings": 2}


async def test_a_stale_plan_does_not_confirm_another_way(orders, clock, gate):
    task_id = orders.run("plain")
    gate.set()
    async with running(orders.path, clock) as pilot:
        await go_to(pilot, "5", task_id)
        await pilot.press("R")
        gate.clear()
        type_ahead(pilot, "down", "y")
        await shows(pilot, "● Rerun from charge")
        gate.set()
        await shows(pilot, "may run the finished step 'charge' again", "Nothing was done yet")
        await pilot.press("up")
        await shows(pilot, "keeping the finished step 'charge'")
        assert "may run" not in in_dialog(pilot)
    assert orders.states() == ["failed"]


async def test_a_chosen_step_that_is_gone_does_not_become_another_way(orders, clock):
    task_id = orders.run("plain")
    async with running(orders.path, clock) as pilot:
        await go_to(pilot, "5", task_id)
        await pilot.press("R", "down")
        await shows(pilot, "● Rerun from charge", "may run the finished step")
        rows(orders.path, "DELETE FROM checkpoints WHERE checkpoint_name = 'charge'")
        await shows(pilot, "● Rerun from charge", "✗ requeue refused")
        await pilot.press("y")
    assert orders.states() == ["failed"]


async def test_a_digit_that_was_meant_to_choose_a_step_keeps_y_from_resuming(orders, clock):
    task_id = orders.run("plain")
    async with running(orders.path, clock) as pilot:
        await go_to(pilot, "5", task_id)
        await pilot.press("R")
        type_ahead(pilot, "1", "y")
        await says(pilot, "Keys were ignored")
        await caught_up(pilot)
    assert orders.states() == ["failed"]


async def test_a_cancellation_of_many_does_not_wait_for_its_plans(orders, clock, gate):
    for _ in range(2):
        orders.run("waiting")
    async with running(orders.path, clock) as pilot:
        await pilot.press("5")
        type_ahead(pilot, "asterisk", "c", "2", "y")
        await says(pilot, "✓ Cancelled 2 tasks")
        assert not gate.is_set()


async def test_the_number_of_many_confirms_a_risk_only_after_it_was_shown(orders, clock, gate):
    first, *_ = [orders.run(name) for name in ("plain", "refunding", "refunding", "undone")]
    async with running(orders.path, clock) as pilot:
        await go_to(pilot, "5", first)
        type_ahead(pilot, "asterisk", "R", "3", "y")
        await shows(pilot, "Checking what will happen")
        gate.set()
        await shows(
            pilot,
            f"2 tasks named refunding {REFUNDED}",
            "repeat or ignore 3",
            "Type 3",
            "press y",
            "pgdn shows",
        )
        assert set(orders.states()) == {"failed"}
        while "will start from scratch under a new id" not in in_dialog(pilot):
            assert "pgdn shows" in in_dialog(pilot)
            await pilot.press("pagedown")
        type_ahead(pilot, "y", "y")
        await shows(pilot, "Requeued 4 tasks", "3 with a warning", "although step 'refund' already ran")
        assert len(pilot.app.screen_stack) == 3, "the second key has begun nothing"


async def test_one_key_does_not_buy_twelve_vouchers_again(orders, clock):
    @orders.app.task
    def batch(ctx: Context) -> None:
        ctx.map("vouchers", voucher, range(12))

    @orders.app.task
    def voucher(ctx: Context, number: int) -> None:
        ctx.step("buy", orders.ledger.append, "buy")
        ctx.on_failure("void", orders.ledger.append, "void")
        raise GiveUp("no mail")

    task_id = batch.spawn().task_id
    orders.drain()
    async with running(orders.path, clock) as pilot:
        await go_to(pilot, "5", task_id)
        await pilot.press("R", "y")
        sentence = "Requeues 1 task and 12 descendants, and may repeat 12 finished steps."
        assert in_dialog(pilot).startswith(sentence)
        assert "start from scratch, and discard" not in in_dialog(pilot), "rare choices are one key away"
        assert set(orders.states()) == {"failed"}
        await pilot.press("1", "2", "y")
        await says(pilot, "✓ requeued")


@pytest.mark.parametrize("count", [3, 11])
async def test_harmless_requeues_need_no_number(orders, clock, count):
    for _ in range(count):
        orders.run("plain")
    async with running(orders.path, clock) as pilot:
        await pilot.press("6", "R")
        assert in_dialog(pilot).startswith(f"Requeues {count} tasks, and repeats no finished step.")
        assert "to continue" not in in_dialog(pilot)
        await pilot.press("y")
        await says(pilot, f"✓ Requeued {count} tasks")


async def test_one_key_does_not_cancel_a_whole_family(orders, clock):
    @orders.app.task
    def batch(ctx: Context) -> None:
        for _ in range(2):
            orders.tasks["plain"].options(delay="1d").spawn()
        ctx.sleep("rest", 60)

    task_id = batch.spawn().task_id
    orders.drain()
    async with running(orders.path, clock) as pilot:
        await go_to(pilot, "5", task_id)
        type_ahead(pilot, "c", "y")
        await shows(pilot, "Cancels 1 task and 2 descendants.", "Type 3")
        await caught_up(pilot)
        assert set(orders.states()) == {"sleeping"}
        await pilot.press("down", "down")
        await shows(pilot, "Cancels 1 task.", "the children continue")
        await pilot.press("y")
        await says(pilot, "will be cancelled once a worker")
    orders.drain()
    assert orders.states() == ["cancelled", "sleeping", "sleeping"]


async def test_a_replaced_task_is_refused_with_its_reason_before_y_is_asked_for(orders, clock):
    task_id = orders.run("undone")
    replacement = orders.engine.requeue_task(task_id, allow="*").task_id
    async with running(orders.path, clock) as pilot:
        await go_to(pilot, "5", task_id)
        await pilot.press("R")
        await shows(pilot, "requeue refused", replacement[-8:])
        assert LIT not in text(pilot)


async def test_a_plan_that_arrives_while_its_dialog_closes_is_dropped(orders, clock, gate):
    task_id = orders.run("refunding")
    async with running(orders.path, clock) as pilot:
        await go_to(pilot, "5", task_id)
        type_ahead(pilot, "R")
        await shows(pilot, "Checking what will happen")
        dialog, arrived = pilot.app.screen, []
        view = dialog.plan
        view._post = arrived.append
        gate.set()
        await until(pilot, lambda: arrived)
        # Textual removes the widgets of a dialog side by side, so any of them can be the last one.
        await dialog.menu.remove()
        dialog.dismiss()
        view.on_plan_view_read(view.Read(arrived[0]))
        await until(pilot, lambda: not view.is_attached)
    assert set(orders.states()) == {"failed"}
