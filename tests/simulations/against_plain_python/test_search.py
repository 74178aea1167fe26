"""Generated functions do on dura what they do as plain Python.

`DURA_TEST_SEEDS=17` or `0-999` runs those seeds.
"""

import logging
from collections import Counter
from collections.abc import Sequence
from typing import Final

import pytest

from simulations.against_plain_python.durable import Mode
from simulations.against_plain_python.generator import generate, nodes_of, source_of
from simulations.against_plain_python.oracle import judge, report
from simulations.against_plain_python.statements import STATEMENTS
from support.postgres.server import LocalServer
from support.runner.searching import CHOSEN_SEEDS, usual_or_new
from support.stores.counts import Count

pytestmark = [pytest.mark.search, pytest.mark.slow]

QUICK_SEEDS: Final = (*range(100), 636270)
SERVER_PROGRAMS: Final = 6
PARTS: Final = 4


def seeds() -> Sequence[int]:
    return CHOSEN_SEEDS or usual_or_new(QUICK_SEEDS)


def modes(seed: int) -> list[Mode]:
    """`check_replay` costs five times as much as the other modes, so it gets two programs of twenty."""
    return [mode for mode in Mode if mode is not Mode.CHECKED or seed % 20 < 2]


@pytest.mark.parametrize("part", range(PARTS))
def test_generated_functions_do_what_plain_python_does(
    part: int, server: LocalServer | None, count: Count, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level(logging.CRITICAL, "dura")  # Or the logs of all failing steps would bury the report.
    tried: Counter[str] = Counter()
    for seed in (seeds() if server is None else seeds()[:SERVER_PROGRAMS])[part::PARTS]:
        for mode in modes(seed):
            verdict = judge(source_of(generate(seed)), mode, server)
            if verdict.differences:
                pytest.fail(report(seed, verdict, server), pytrace=False)
            tried.update({"runs of these functions": verdict.runs, "effects compared": verdict.effects})
        tried["functions compared with plain Python"] += 1
    for what, number in sorted(tried.items()):
        count(what, number)


def test_the_quick_seeds_use_every_statement_in_both_twins() -> None:
    programs = [generate(seed) for seed in QUICK_SEEDS]
    used = {(node.name, program.is_async) for program in programs for node in nodes_of(program.body)}
    assert {name for name, is_async in used if is_async} == set(STATEMENTS)
    assert {name for name, is_async in used if not is_async} == {
        name for name, statement in STATEMENTS.items() if not statement.needs_asyncio
    }
