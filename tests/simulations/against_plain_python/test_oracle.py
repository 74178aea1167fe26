"""The judge notices differences, and allows only for those that the manual names."""

import re
import textwrap
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from docs.support.pages import DOCS
from dura import Context, StepFailed
from simulations.against_plain_python.durable import Mode
from simulations.against_plain_python.generator import generate, source_of
from simulations.against_plain_python.oracle import judge, report
from simulations.against_plain_python.rules import Rule

pytestmark = [pytest.mark.search, pytest.mark.slow]


def function(body: str, prefix: str = "") -> str:
    return f"{prefix}def main(ctx, s):\n" + textwrap.indent(textwrap.dedent(body).strip(), "    ")


def test_the_manual_has_one_sentence_for_each_rule() -> None:
    page = " ".join((DOCS / "explanation" / "how-replay-works.md").read_text("utf-8").split())
    assert sorted(re.findall(r"\*\*(.+?)\*\*", page)) == sorted(Rule)


def test_each_rule_is_named_where_the_judge_allows_for_it() -> None:
    files = [file for file in Path(__file__).parent.glob("*.py") if not file.name.startswith("test_")]
    named = {name for file in files for name in re.findall(r"`Rule\.(\w+)`", file.read_text("utf-8"))}
    assert named == {rule.name for rule in Rule}


@pytest.mark.parametrize("prefix", ["", "async "])
def test_a_parked_function_is_replayed_after_every_step(prefix: str) -> None:
    step = f"{'await ' if prefix else ''}ctx.step(s.step(1), work, s.effect(1))\n"
    verdict = judge(function(step * 3, prefix), Mode.PARKED)
    assert (verdict.differences, verdict.effects, verdict.runs) == ({}, 3, 4)


# Programs that do what the manual advises against


def test_an_effect_between_steps_is_noticed() -> None:
    source = function("""
        work(s.effect(1))
        ctx.step(s.step(2), work, s.effect(2))
    """)
    assert list(judge(source, Mode.PARKED).differences) == ["effects"]


@pytest.mark.parametrize(
    "body",
    [
        "ctx.step(s.step(1), change, s.box)\ns.see(s.box)",
        "ctx.step(s.step(1), lambda: change(s.box))\ns.see(s.box)",
        "ctx.step(s.step(1), lambda: USER.set('ada') and None)\ns.see(USER.get())",
    ],
    ids=["argument", "closure", "context variable"],
)
def test_what_a_step_changes_is_noticed_by_the_judge_and_by_check_replay(body: str) -> None:
    source = function(body)
    assert list(judge(source, Mode.PARKED).differences) == ["outcome"]
    _, outcome = judge(source, Mode.CHECKED).differences["outcome"]
    assert outcome.startswith("diverged")


def test_a_finally_block_that_runs_before_a_retry_is_noticed() -> None:
    source = function("""
        use, stop = s.effect(1), s.effect(2)
        try:
            glitch(1)
            ctx.step(s.step(1), work, use)
        finally:
            ctx.step(s.step(2), work, stop)
    """)
    plain, durable = judge(source, Mode.UNDISTURBED).differences["effects"]
    assert durable[""] == plain[""][::-1]


# Faults that are planted in dura


def lose_the_cause(step: Callable[..., Any]) -> Callable[..., Any]:
    def faulty(*args: Any, **kwargs: Any) -> Any:
        try:
            return step(*args, **kwargs)
        except StepFailed as failure:
            raise failure from None

    return faulty


def forget_the_call(_: Callable[..., Any]) -> Callable[..., Any]:
    return lambda *args, **kwargs: None


def call_twice(method: Callable[..., Any]) -> Callable[..., Any]:
    return lambda *args, **kwargs: [method(*args, **kwargs) for _ in range(2)]


@pytest.mark.parametrize(
    ("method", "fault", "shrunk_to"),
    [
        ("step", lose_the_cause, "StepFailed"),
        ("on_failure", forget_the_call, "ctx.on_failure"),
        ("publish", call_twice, "ctx.publish"),
    ],
)
def test_a_planted_fault_is_found_and_reported_with_its_seed_and_a_short_program(
    method: str, fault: Callable[..., Any], shrunk_to: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(Context, method, fault(getattr(Context, method)))
    sources = {seed: source_of(generate(seed)) for seed in range(0, 1000, 2)}
    verdicts = ((seed, judge(each, Mode.UNDISTURBED)) for seed, each in sources.items() if shrunk_to in each)
    seed, verdict = next((seed, verdict) for seed, verdict in verdicts if verdict.differences)

    heading, program, _ = report(seed, verdict).split("\n\n")
    assert f"DURA_TEST_SEEDS={seed} " in heading
    assert shrunk_to in program
    assert len(program.splitlines()) <= 8 < len(verdict.source.splitlines())
