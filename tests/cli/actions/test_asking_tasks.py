"""The commands report the tasks that ask before undo, and answer many of them at once."""

import json
import re
import shlex
from typing import Any

import pytest

from cli.program.shop import Command
from dura import Context, DurableEngine, Step
from dura.cli import run_action
from support.scenarios.asking_orders import Orders
from support.stores.stores import Address

TYPO = NameError("name 'numbr' is not defined")


@pytest.fixture
def orders(path: Address, store: DurableEngine) -> Orders:
    return Orders(path, store)


def problems(dura: Command, path: Address) -> list[dict[str, Any]]:
    return list(json.loads(dura("status", path, "--json").out)["problems"])


def advised(text: str, path: Address) -> list[str]:
    """The arguments of the first whole command in a text. An address is printed without its password."""
    _, command, _, *rest = shlex.split(re.findall(r"`(dura [\w-]+ [^`]+)`", text)[0])
    return [command, str(path), *rest]


def test_fifty_asking_orders_are_one_warning_whose_advice_ships_them(
    dura: Command, orders: Orders, path: Address
) -> None:
    orders.run(50, TYPO)
    [warning] = problems(dura, path)
    assert (warning["kind"], warning["severity"], warning["tasks"]) == ("asks_before_undo", "warning", 50)
    assert re.fullmatch(
        rf"order asks whether to resume or undo, in 50 tasks: NameError: {TYPO}, "
        r"at asking_orders.py:\d+, raise copy\(self.bug\)",
        warning["text"],
    )
    assert dura("status", path, "--check").code == 1
    assert dura(*advised(warning["advice"], path)).code == 0
    orders.drain()
    assert problems(dura, path) == []
    assert orders.ledger == {"charge": 50, "ship": 50}
    [entry] = json.loads(dura("audit", path, "--json").out)["audit"]
    assert (entry["value"]["action"], entry["value"]["after"]) == ("requeue", "changed 50 of 50")


def test_each_error_has_its_warning_and_other_questions_keep_their_notice(
    dura: Command, orders: Orders, path: Address
) -> None:
    orders.run(50, TYPO)
    orders.run(1, KeyError("NameError: password=tulip"))
    orders.run(1, None, "approve")
    typo, key, notice = problems(dura, path)
    assert notice["text"].startswith("1 question waits")
    assert key["text"].startswith("order asks whether to resume or undo, in 1 task: KeyError")
    assert "tulip" not in dura("status", path, "--json").out
    assert dura("answer", *advised(typo["advice"], path)[1:], "fail").code == 0
    orders.drain()
    assert orders.ledger == {"charge": 51, "refund": 50}


def test_a_step_in_doubt_is_only_answered_if_it_is_named(
    dura: Command, orders: Orders, path: Address
) -> None:
    [doubted] = orders.run(1, TimeoutError("no reply"), "pay")
    orders.run(2, TimeoutError("no reply"))
    warning, _ = problems(dura, path)
    done = dura(*advised(warning["advice"], path))
    assert (done.code, len(done.out.splitlines())) == (0, 2)
    done = dura("answer", path, "--filter", "name:*", "again")
    assert done.code == 1
    assert f"{doubted}: the step is in doubt" in done.err
    assert len(orders.engine.open_questions()) == 1
    assert dura("answer", path, "--filter", "name:*", "again", "--step", "transfer").code == 0


def test_a_bug_in_a_step_is_reported_with_its_line(dura: Command, orders: Orders, path: Address) -> None:
    orders.run(2, TYPO, "boxed")
    [warning] = problems(dura, path)
    assert warning["text"].endswith(", raise copy(self.bug)")
    assert dura(*advised(warning["advice"], path)).code == 0
    orders.drain()
    assert orders.ledger == {"charge": 2, "ship": 2}


def test_the_audit_hides_a_secret_in_the_answer_to_many(dura: Command, orders: Orders, path: Address) -> None:
    orders.run(2, None, "log_in")
    assert dura("answer", path, "--filter", "name:log_in", '{"password": "tulip"}').code == 0
    assert "tulip" not in dura("audit", path, "--json").out


def test_a_question_that_the_answer_does_not_fit_is_skipped(
    dura: Command, orders: Orders, path: Address
) -> None:
    [asking], approved = orders.run(1, TYPO), orders.run(2, None, "approve")
    done = dura("answer", path, "yes", "--filter", "name:*", "--json")
    outcomes = {each["task_id"]: each["done"] for each in json.loads(done.out)["outcomes"]}
    assert (done.code, outcomes) == (1, {asking: False} | dict.fromkeys(approved, True))
    orders.drain()
    assert orders.ledger == {"charge": 1, "approved": 2}


def test_a_terminal_asks_before_many_are_answered(
    dura: Command, orders: Orders, path: Address, monkeypatch: pytest.MonkeyPatch
) -> None:
    orders.run(2, TYPO)
    monkeypatch.setattr(run_action, "is_terminal", lambda _: True)
    monkeypatch.setattr(run_action, "ask", lambda _: "n")
    assert "not confirmed" in dura("answer", path, "--filter", "step:dura.undo", "fail").err
    assert len(orders.engine.open_questions()) == 2
    assert dura("answer", path, "--filter", "step:dura.undo", "fail", "--yes").code == 0
    assert dura("answer", path, "--filter", "step:dura.undo", "fail").code == 1


@pytest.mark.parametrize(
    "words",
    [
        (),
        ("--filter", "name:x"),
        ("--filter", "", "again"),
        ("--filter", "name:x", "7f3a9c12", "again"),
        ("--filter", "name:x", "again", "--question", "e"),
    ],
)
def test_a_filter_needs_a_term_and_only_an_answer(
    dura: Command, orders: Orders, path: Address, words: tuple[str, ...]
) -> None:
    assert dura("answer", path, *words).code == 2


def test_why_and_task_lead_to_the_answer(dura: Command, orders: Orders, path: Address) -> None:
    [task_id] = orders.run(1, TYPO)
    why, page = (" ".join(dura(command, path, task_id).out.split()) for command in ("why", "task"))
    for text in (why, page):
        assert "failed unexpectedly, has run no undo steps" in text
        assert "`again` resumes the task and keeps its steps; `fail` runs its undo steps" in text
        assert str(TYPO) in text
    assert "raise copy(self.bug)" in page
    assert dura(*advised(json.loads(dura("why", path, task_id, "--json").out)["advice"], path)).code == 0
    orders.drain()
    assert orders.ledger == {"charge": 1, "ship": 1}


def test_the_advice_after_undo_failed_resumes_the_task(dura: Command, orders: Orders, path: Address) -> None:
    [task_id] = orders.run(1, TYPO, "hasty", at_once=True)
    assert "--no-undo" in dura("task", path, task_id).out
    done = dura(*advised(json.loads(dura("why", path, task_id, "--json").out)["advice"], path))
    assert "without running its undo steps" in done.out
    orders.drain()
    assert orders.ledger == {"charge": 1, "ship": 1}


def test_an_undone_task_cannot_skip_the_undoing(dura: Command, orders: Orders, path: Address) -> None:
    [task_id] = orders.run(1, TYPO, "hasty")
    page = dura("task", path, task_id, "--failures", "0").out
    assert "--no-undo" not in page
    done = dura("requeue", path, task_id, "--no-undo")
    assert done.code == 1
    assert "its undo steps have already run" in done.err


def lost_parcel(orders: Orders, *, is_cancelled: bool = False) -> str:
    """A task that asks whether `ship` has happened, after its last attempt or after a cancellation."""

    def send() -> None:
        raise TimeoutError("no reply")

    @orders.app.task(name="parcel")
    def parcel(ctx: Context) -> None:
        ctx.on_failure("refund", orders.ledger.update, ["refund parcel"])
        ctx.step(Step("ship", irreversible=True, attempts=1), send)

    handle = parcel.spawn()
    orders.drain()
    if is_cancelled:
        handle.cancel()
        orders.drain()
    return handle.task_id


@pytest.mark.parametrize("is_cancelled", [False, True])
def test_the_advice_during_a_doubt_says_what_each_answer_risks(
    dura: Command, orders: Orders, path: Address, is_cancelled: bool
) -> None:
    task_id = lost_parcel(orders, is_cancelled=is_cancelled)
    [warning] = problems(dura, path)
    assert "asks whether a step took effect" in dura("requeue", path, task_id).err
    for told in (warning, json.loads(dura("why", path, task_id, "--json").out)):
        assert re.search("asks whether (the irreversible )?(step )?'ship' took effect", told["text"])
        assert "failed unexpectedly" not in told["text"]
        assert "`fail` only if 'ship' had no effect" in told["advice"]
        assert "record its result with `dura set-result`" in told["advice"]
        assert "even if it was cancelled" in told["advice"]
        assert "Has 'ship' happened?" in dura(*advised(told["advice"], path)).out


@pytest.mark.parametrize("answer", ["fail", "again"])
def test_the_advice_for_others_with_the_same_error_leaves_a_task_in_doubt_alone(
    dura: Command, orders: Orders, path: Address, answer: str
) -> None:
    task_id = lost_parcel(orders)
    orders.run(2, TimeoutError("no reply"))
    doubt, safe = sorted(problems(dura, path), key=lambda each: each["tasks"])
    assert (doubt["tasks"], safe["tasks"]) == (1, 2)
    line = ["answer", *advised(safe["advice"], path)[1:], answer]
    assert "asks whether a step" in dura("requeue", path, task_id, "--allow=*").err
    assert f"{task_id}: a step is in doubt" in dura(*line).err
    assert [each.task_id for each in orders.engine.open_questions()] == [task_id]
    assert dura(*line, "--step", "dura.undo").code == 0
    assert not orders.engine.open_questions()
