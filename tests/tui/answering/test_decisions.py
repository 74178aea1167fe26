"""A step in doubt, and the question whether to undo, are decided in a list that opens with nothing chosen."""

import re
from dataclasses import dataclass

import pytest

from dura import Context, Dura, Step, process_task
from support.scenarios.asking_orders import Orders
from support.stores.claims import started
from support.stores.stores import dump
from tui.support.button import LIT
from tui.support.clicking import click
from tui.support.harness import ask, in_dialog, running, says, text

pytestmark = [pytest.mark.sqlite, pytest.mark.slow]


@dataclass
class Receipt:
    bank: str
    number: int

    def __post_init__(self):
        if self.number < 0:
            raise ValueError("a number is never negative")


class Bank:
    """A task whose step `transfer` has timed out once, and returns this type."""

    def __init__(self, path, engine, returns, error="bank.example timed out"):
        self.app, self.engine, self.calls, self.results = Dura(path), engine, 0, []
        self.app.use(engine)

        def transfer():
            self.calls += 1
            if self.calls == 1:
                raise TimeoutError(error)
            return "tr_2"

        if returns is not ...:
            transfer.__annotations__ = {"return": returns}

        @self.app.task(name="pay")
        def pay(ctx: Context) -> None:
            self.results.append(ctx.step(Step("transfer", once=True), transfer))

        pay.spawn()
        self.work()

    def work(self):
        while (task := self.engine.claim_task(worker_id="worker")) is not None:
            process_task(self.engine, handlers=self.app.handlers(), task=task)


@pytest.mark.parametrize(
    ("returns", "keys", "calls", "results"),
    [
        (str, "down t r y enter", 1, ["try"]),
        (None, "down", 1, [None]),
        (Receipt, "down a enter 7 enter", 1, [Receipt("a", 7)]),
        (..., "down [ 1 ] enter", 1, [[1]]),
        (str, "down x down", 2, ["tr_2"]),
        (str, "up", 1, []),
    ],
    ids=["text", "nothing", "fields", "json", "again", "fail"],
)
async def test_a_step_in_doubt_is_settled_in_a_form(path, engine, clock, returns, keys, calls, results):
    bank = Bank(path, engine, returns)
    before = dump(path)
    async with running(path, clock) as pilot:
        await pilot.press("4", "i")
        await says(
            pilot, "Did transfer happen?", "TimeoutError: bank.example", "▲ calls transfer a second time"
        )
        await pilot.press("y", "enter", "y")
        assert "●" not in in_dialog(pilot)
        assert '{"result"' not in in_dialog(pilot)
        await pilot.press(*keys.split())
        await says(pilot, LIT)
        assert dump(path) == before
        await pilot.press("y")
        await says(pilot, "✓ answered pay")
    bank.work()
    assert (bank.calls, bank.results) == (calls, results)


@pytest.mark.parametrize("returns", [str, Receipt, ...])
async def test_a_step_is_not_continued_without_its_result(path, engine, clock, returns):
    Bank(path, engine, returns)
    async with running(path, clock) as pilot:
        await pilot.press("4", "i", "down", "ctrl+s")
        await says(pilot, "fill in, then")


async def test_the_mouse_selects_one_choice_at_a_time(path, engine, clock):
    bank = Bank(path, engine, str)
    async with running(path, clock) as pilot:
        await pilot.press("4", "i")
        for label in ("No, call it again", "Yes, it happened", "No, give up", "Yes, it happened"):
            await click(pilot, label)
            assert re.findall(r"● (\w+, \w+)", in_dialog(pilot)) == [" ".join(label.split()[:2])]
        await pilot.press("a")
        await click(pilot, "y  Continue")
        await says(pilot, "✓ answered pay")
    bank.work()
    assert (bank.calls, bank.results) == (1, ["a"])


async def test_the_form_says_why_the_last_result_was_refused(path, engine, clock):
    bank = Bank(path, engine, Receipt)
    [question] = engine.open_questions()
    engine.answer_question(task_id=question.task_id, answer={"result": {"bank": "a", "number": -1}})
    bank.work()
    async with running(path, clock) as pilot:
        await pilot.press("4", "i")
        await says(pilot, "The last answer was refused")
        assert "never negative" in in_dialog(pilot)


async def test_the_error_of_a_step_in_doubt_shows_no_secret(path, engine, clock):
    Bank(path, engine, str, error="cannot reach https://ann:hunter2secret@bank.example")
    async with running(path, clock) as pilot:
        await pilot.press("4", "i")
        await says(pilot, "Did transfer happen?")
        assert "[hidden]" in in_dialog(pilot)
        assert "hunter2" not in in_dialog(pilot)


@pytest.mark.parametrize("is_older", [False, True])
async def test_the_form_warns_of_a_call_that_may_still_be_executing(path, engine, clock, is_older):
    began = clock().isoformat()
    facts = {"began_at": began} | (
        {} if is_older else {"error": "StepTimeout: late", "may_be_executing": True}
    )
    words = (
        "Did it? It has no result: StepTimeout: late\nThe call may still be executing."
        if is_older
        else "Did it?"
    )
    form = {"enum": ["done", "again", "fail"]}
    ask(engine, started(engine, name="pay"), words, form, details=facts, doubted_call=began)
    async with running(path, clock) as pilot:
        await pilot.press("4", "i")
        await says(pilot, "may still be executing", "StepTimeout: late", "○ No, call it again")


@pytest.mark.parametrize("view", "1456")
async def test_resume_or_undo_shows_the_evidence_and_waits_for_a_choice(path, engine, clock, view):
    orders = Orders(path, engine)
    orders.run(1, KeyError("postcode"))
    async with running(path, clock) as pilot:
        await pilot.press(view, "i", "y")
        await says(
            pilot, "has failed. Resume or undo?", "✓ charge", "KeyError: 'postcode'", "asking_orders.py:"
        )
        assert LIT not in text(pilot)
        await pilot.press("down", "down")
        await says(pilot, "▲ runs refund, then fails", f"{LIT}Undo")
        await pilot.press("y")
        await says(pilot, "✓ answered order")
    orders.drain()
    assert orders.ledger == {"charge": 1, "refund": 1}
