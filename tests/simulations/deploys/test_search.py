"""A dry run predicts what workers do after a deploy.

`DURA_TEST_SEEDS=17` or `0-999` runs those seeds.
"""

import logging
import shutil
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from functools import cache
from pathlib import Path
from typing import Final

import pytest

from simulations.deploys.case import case_of
from simulations.deploys.edits import RISKY, SAFE
from simulations.deploys.generator import KINDS
from simulations.deploys.oracle import HARMS, Verdict, judge
from support.postgres.server import LocalServer
from support.runner.searching import CHOSEN_SEEDS, SOAK, usual_or_new
from support.stores.counts import Count
from support.stores.pools import hurry
from support.stores.stores import Address

pytestmark = [pytest.mark.search, pytest.mark.slow, pytest.mark.release]

QUICK_SEEDS: Final = (
    *range(90),
    148,
    232,
    300,
    369,
    1198,
    1332,
    1512,
    222249,
    568708,
    572169,
    674179,
    734536,
    734708,
    734817,
    735021,
    868818,
    421825900,
    494517061,
    620788507,
)
"""The last ones have rare histories."""
SERVER_PROGRAMS: Final = 20 if SOAK else 4
PARTS: Final = 10

SITUATIONS: Final = (
    "not begun", "crashed", "drained", "between retries", "woken", "with an unread message", "to be undone", "undoing",
    *(f"parked at {wait}" for wait in ("sleep", "event", "message", "question", "poll", "result", "map")),
)  # fmt: skip


def seeds(server: LocalServer | None) -> Sequence[int]:
    return CHOSEN_SEEDS or usual_or_new(QUICK_SEEDS if server is None else QUICK_SEEDS[:SERVER_PROGRAMS])


@pytest.fixture(scope="module")
def verdict_of(
    server: LocalServer | None, empty_store: Path, tmp_path_factory: pytest.TempPathFactory
) -> Callable[[int], Verdict]:
    """Runs each seed once, for all tests."""
    folder = tmp_path_factory.mktemp("deploys") / "seed"

    @cache
    def run(seed: int) -> Verdict:
        with _new_store(server, empty_store, folder) as address:
            return judge(case_of(seed), address, folder)

    return run


@pytest.fixture(autouse=True)
def _quick_and_quiet_pools(caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch) -> None:
    caplog.set_level(logging.CRITICAL, "dura")  # Or the logs of all failing steps would bury the report.
    hurry(monkeypatch)


@pytest.mark.parametrize("part", range(PARTS))
def test_dry_runs_predict_what_workers_do(
    part: int, server: LocalServer | None, verdict_of: Callable[[int], Verdict]
) -> None:
    if wrong := [verdict for verdict in map(verdict_of, seeds(server)[part::PARTS]) if verdict.faults]:
        others = "".join(f"\nseed {each.case.seed}: {each.faults[0]}" for each in wrong[1:])
        pytest.fail(f"{wrong[0]}\n{others}", pytrace=False)


@pytest.mark.sqlite
def test_at_most_one_deploy_in_ten_is_undecided(verdict_of: Callable[[int], Verdict], count: Count) -> None:
    if len(chosen := seeds(None)) < len(QUICK_SEEDS):
        pytest.skip("too few seeds were chosen")
    if SOAK:
        pytest.skip("the few new seeds of one round could exceed this share by chance")
    seen = sum((verdict_of(seed).seen for seed in chosen), Counter())
    deploys = sum(seen[f"deploys: {judgement}"] for judgement in ("safe", "unsafe", "undecided"))
    assert seen["deploys: undecided"] <= deploys / 10
    count("deploys compared with their dry runs", deploys)
    count("deploys that were undecided", seen["deploys: undecided"])
    count("harms that workers have done", sum(seen[f"harm: {harm}"] for harm in HARMS))


@pytest.mark.sqlite
def test_the_quick_seeds_meet_every_harm_and_every_situation(verdict_of: Callable[[int], Verdict]) -> None:
    """A judge that never meets a harm would accept any prediction."""
    if seeds(None) != QUICK_SEEDS:
        pytest.skip("other seeds were chosen")
    seen = sum((verdict_of(seed).seen for seed in QUICK_SEEDS), Counter())
    expected = [
        *(f"harm: {harm}" for harm in HARMS),
        *(f"left: {situation}" for situation in SITUATIONS),
        *(
            "patched: True",
            "patched: False",
            "steps that would run",
            "declared steps",
            "answer: again",
            "answer: fail",
        ),
    ]
    assert [each for each in expected if not seen[each]] == []


def test_the_quick_seeds_use_every_statement_and_every_edit() -> None:
    cases = [case_of(seed) for seed in QUICK_SEEDS]
    used = {(node.kind, case.program.is_async) for case in cases for node in case.program.nodes.values()}
    assert {kind for kind, is_async in used if is_async} == KINDS
    assert {kind for kind, is_async in used if not is_async} == KINDS - {"gather", "race", "timeout"}
    assert {edit for case in cases for deploy in case.deploys for edit in deploy.edits} == {*SAFE, *RISKY}


@contextmanager
def _new_store(server: LocalServer | None, empty_store: Path, folder: Path) -> Iterator[Address]:
    folder.mkdir()
    try:
        if server is None:
            yield shutil.copyfile(empty_store, folder / "store.db")
        else:
            with server.empty_store(address := server.spare_address()):
                yield address
    finally:
        shutil.rmtree(folder)
