"""The judge on made-up ledgers, and what the generator covers."""

import ast
import json
import re
from inspect import isfunction

import pytest

from dura import AsyncContext, Context
from simulations.workflows.generator import generate
from simulations.workflows.ledger import Entry
from simulations.workflows.oracle import judge

pytestmark = pytest.mark.search


def rules_broken_by(story: str, job: str = "job") -> set[str]:
    """The story has entries as `kind name value`, with `-` for no name. `later` moves the clock. Calls are hooked, unless `bare`."""
    ledger, process, run, at = [], 1, 0, 0
    for line in re.sub(r"(?<=, )call (\w+)", r"hook \1, \g<0>", f"run, {story}").split(", "):
        kind, name, text = [*line.removeprefix("bare ").split(" ", 2), "", ""][:3]
        run += kind == "run"
        at += 60 * (kind == "later")
        value = json.loads(text) if text.isdigit() or kind == "paid" else text or None
        ledger.append(Entry(kind, name, value, job, process, run, at))
        process += kind in ("killed", "drained")
    return {fault.partition(":")[0] for fault in judge(ledger)}


@pytest.mark.parametrize(
    "story",
    [
        "call a 1, return a #0, saw a #0, run, saw a #0, exit, end completed job",
        "call a 1, killed, run, call a 1, return a #1, killed, run, call a 1, return a #2, saw a #2",
        "call a 1, raise a Flaky, killed, run, call a 1",
        "call a 1, raise a RetryAfter, later, run, call a 1",
        "call a 2, raise a Flaky, later, call a 2, raise a Flaky, saw a StepFailed: a: Flaky",
        "call a 1, raise a CancelledError, exit - TimeoutError, run, call a 1",
        "call a 1, raise a Flaky, exit - TimeoutError, later, run, call a 1",
        "call poll 1, return poll, run, call poll 1",
        "saw a, saw b, run, saw a, killed, run, saw a, saw b, saw c",
        "owes undo1, owes undo2, cancel, run, return undo2 #0, return undo1 #0, end cancelled",
        "owes undo, exit - GiveUp, run, call undo 5, raise undo GiveUp, notice failure 1, end failed UndoFailed: no",
        "earns undo, killed, cancel, run, end cancelled",
        "owes undo, hang a 1, exit - GiveUp, end failed UndoFailed: a is still running",
        "paid a [0,2], later, paid b [0,1], paid c [0,1], paid d [0,1]",
        "exit - Fatal, ended failed, notice failure 1, notice failure 1, end failed Fatal: no",
        "notice job/ask 1, got job/ask job/ask, notice job/ask_in_branch 2, notice job/ask_in_branch 3",
    ],
)
def test_judge_accepts_what_is_promised(story: str) -> None:
    assert rules_broken_by(story) == set()


@pytest.mark.parametrize(
    ("rule", "story"),
    [
        ("repeated", "call a 5, return a #0, killed, run, call a 5, committed a"),
        ("repeated", "hook a, call a 5, return a #0, saw a #0, killed, run, bare call a 5"),
        ("repeated", "call a 5, drained, run, call a 5"),
        ("repeated", "call a 5, return a #0, run, killed, run, call a 5"),
        ("repeated", "call a 5, raise a GiveUp, run, call a 5"),
        ("repeated", "call a 5, raise a CancelledError, run, call a 5"),
        ("early", "call a 5, raise a RetryAfter, run, call a 5"),
        ("attempts", "call a 1, raise a Flaky, later, run, call a 1"),
        ("attempts", "call a 1, raise a Flaky, run, exit - TimeoutError, later, run, call a 1"),
        ("attempts", "hang a 1, killed, run, hang a 1, run, hang a 1"),
        ("attempts", "call a 2, raise a Flaky, saw a StepFailed: a: Flaky"),
        ("result", "call a 5, return a #0, killed, run, call a 5, return a #1, saw a #0"),
        ("transaction", "call transaction 5, return transaction #0, saw transaction #0"),
        ("transaction", "call transaction 5, raise transaction GiveUp, row transaction #0"),
        ("branch", "saw race paid, killed, run, saw race left"),
        ("order", "saw a, saw b, run, saw b, saw a"),
        ("items", "got ada bob"),
        ("spawn", "run - another id"),
        ("spawn", "spawned job/child"),
        ("undo", "owes undo, cancel, call undo 5, killed, end cancelled"),
        ("undo", "earns undo, cancel, end cancelled"),
        ("undo", "owes undo, call undo 5, exit, end completed job"),
        ("undo", "owes undo1, owes undo2, call undo1 5, call undo2 5"),
        ("undo", "owes undo, call a 5, call undo 5, return a #0"),
        ("error", "saw a unexpected KeyError()"),
        ("stuck", "end sleeping"),
        ("ending", "end cancelled"),
        ("ending", "exit - GiveUp, end completed job"),
        ("ending", "exit, notice failure 1, end failed GiveUp: no"),
        ("ending", "exit - GiveUp, notice failure 1, end failed UndoFailed: no"),
        ("early", "call a 5, raise a Busy, run, call a 5"),
        ("repeated", "call a 5, raise a Fatal, later, run, call a 5"),
        ("rate", "paid a [0,2], paid b [0,1]"),
        ("debounce", "joined job/burst:a 7"),
        ("hook", "call a 5, return a #0, saw a #0, run, hook a"),
        ("hook", "bare call a 5"),
        ("hook", "ended completed, ended completed"),
        ("hook", "exit, ended cancelled, end completed job"),
        ("meta", "meta - other 0"),
        ("notice", "exit - GiveUp, end failed GiveUp: no"),
        ("notice", "notice failure 1, notice failure 2"),
        ("notice", "exit, notice failure 1, end completed job"),
        ("notice", "got job/ask job/ask"),
        ("notice", "notice job/ask 1, notice job/ask 2"),
    ],
)
def test_judge_names_the_rule_that_is_broken(rule: str, story: str) -> None:
    assert rules_broken_by(story) == {rule}


@pytest.mark.parametrize(
    ("story", "rules"),
    [
        ("exit - Busy, later, run, exit", set()),
        ("exit - Fatal, killed, run", set()),
        ("exit - Busy, run", {"early"}),
        ("exit - Fatal, later, run", {"repeated"}),
    ],
)
def test_judge_knows_the_retry_policy_of_a_plain_task(story: str, rules: set[str]) -> None:
    assert rules_broken_by(story, "plain") == rules


@pytest.mark.parametrize(("ran", "is_lost"), [("a", True), ("b", False), ("c", False), ("bc", True)])
def test_judge_wants_a_debounced_task_to_run_with_its_last_arguments(ran: str, is_lost: bool) -> None:
    joined = [Entry("joined", f"job/burst:{letter}", "id", "job") for letter in "ab"]
    assert (
        bool(judge([*joined, *(Entry("run", "", "id", f"job/burst:{letter}") for letter in ran)])) == is_lost
    )


@pytest.mark.parametrize(
    ("sent", "mailbox", "seen", "rules"),
    [
        ("abc", "ABc", "ab", set()),
        ("ab", "A", "a", {"send"}),
        ("a", "Aa", "a", {"send"}),
        ("ab", "ba", "", {"send"}),
        ("ab", "AB", "a", {"receive"}),
        ("ab", "AB", "ba", {"receive"}),
        ("ab", "Ab", "aa", {"receive"}),
    ],
)
def test_judge_wants_each_message_received_once_or_unread(
    sent: str, mailbox: str, seen: str, rules: set[str]
) -> None:
    """Capitals in the mailbox are read."""
    ledger = [
        *(Entry("sent", "id", f"topic send:{letter}") for letter in sent),
        *(Entry("saw", f"receive{number}", f"topic send:{letter}") for number, letter in enumerate(seen)),
        Entry("mailbox", "id", [[f"topic send:{letter.lower()}", letter.islower()] for letter in mailbox]),
    ]
    assert {fault.partition(":")[0] for fault in judge(ledger)} == rules


@pytest.mark.parametrize(
    ("stream", "followed", "rules"),
    [
        ("one, a#1 begun, a#1 finished, two", "", set()),
        ("one, a#1 begun, a#1 finished, two", "one, a#0 begun, a#1 begun, a#1 finished, two", {"reader"}),
        ("one, a#0 begun, a#1 begun, a#1 finished, two", "", {"publish"}),
        ("one, a#1 begun, two", "", {"publish"}),
        ("one, a#1 begun, a#1 finished, one, two", "", {"publish"}),
        ("one, a#1 begun, a#1 finished", "", {"publish"}),
    ],
)
def test_judge_wants_a_stream_to_hold_what_the_finished_calls_have_published(
    stream: str, followed: str, rules: set[str]
) -> None:
    ledger = [
        Entry("run"),
        Entry("publish", "", "/one"),
        Entry("streams", "a"),
        Entry("saw", "a", "a#1"),
        Entry("publish", "", "/two"),
        Entry("stream", "", [f"/{item}" for item in stream.split(", ")]),
        Entry("followed", "", [f"/{item}" for item in (followed or stream).split(", ")]),
    ]
    assert {fault.partition(":")[0] for fault in judge(ledger)} == rules


def test_a_seed_gives_one_program() -> None:
    assert generate(1) == generate(1) != generate(2)


@pytest.mark.parametrize(
    ("context", "kind"), [(Context, ast.FunctionDef), (AsyncContext, ast.AsyncFunctionDef)]
)
def test_programs_make_every_call_of_a_context(context: type, kind: type) -> None:
    functions = [each for seed in range(100) for each in ast.parse(generate(seed)).body if type(each) is kind]
    used = {node.attr for each in functions for node in ast.walk(each) if isinstance(node, ast.Attribute)}
    calls = {name for name, value in vars(context).items() if isfunction(value) and name[0] != "_"}
    assert used >= calls - {
        "apatched"
    }  # Patches need a deploy, so the programs of tests/simulations/deploys have them.
    assert used >= {"publish", "send" if context is Context else "asend"}
