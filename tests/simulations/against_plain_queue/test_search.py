"""dura processes every row that a plain at-least-once queue processes, wherever a fault interrupts the job."""

import logging
from collections.abc import Iterator
from typing import Final

import pytest

from simulations.against_plain_queue.oracle import RowsLostError, judge, trials
from simulations.against_plain_queue.programs import PROGRAMS
from support.postgres.server import LocalServer
from support.processes.sandboxes import sandbox_on
from support.runner.searching import SOAK, usual_or_new
from support.stores.counts import Count

pytestmark = [pytest.mark.search, pytest.mark.server, pytest.mark.slow, pytest.mark.release]

SEEDS: Final = (1,)

SERVER_STRIDE: Final = 8
"""A server is slower, so outside a soak programs other than `outbox` get only every eighth trial there.

The two settings share every fourth trial. A point has five, so each point still gets a fault.
"""

REPEAT_AN_EQUAL_CALL: Final = (
    "flush_after_each_change",
    "flush_the_account_of_each_change",
    "flush_with_new_if_ended",
    "flush_in_transactions",
    "flush_on_its_own_connection",
    "flush_by_message",
    "flush_in_a_step",
)

LOSE_ROWS_IF_EQUAL_CALLS_ARE_SKIPPED: Final = {
    **dict.fromkeys(REPEAT_AN_EQUAL_CALL, "a retry skips an equal call"),
    "fan_out_requeued_after_an_outage": "an equal spawn gets the child that has failed",
}


def known_losses(*, repeat_spawns: bool) -> dict[str, str]:
    """The reason for each program that loses rows."""
    return {} if repeat_spawns else LOSE_ROWS_IF_EQUAL_CALLS_ARE_SKIPPED


def cases() -> Iterator[object]:
    for repeat_spawns in (False, True):
        known = known_losses(repeat_spawns=repeat_spawns)
        for name in PROGRAMS:
            marks = (
                [pytest.mark.xfail(reason=known[name], raises=RowsLostError, strict=True)]
                if name in known
                else []
            )
            setting = "default" if repeat_spawns else "skipping"
            yield pytest.param(name, repeat_spawns, marks=marks, id=f"{name}-{setting}")


@pytest.mark.parametrize(("name", "repeat_spawns"), list(cases()))
def test_an_interrupted_job_processes_the_rows_that_a_plain_queue_does(
    name: str, repeat_spawns: bool, server: LocalServer | None, count: Count, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level(logging.CRITICAL, "dura")  # Or the logs of the injected faults would bury the report.
    program = PROGRAMS[name]
    chosen = [trial for seed in usual_or_new(SEEDS) for trial in trials(program, seed)]
    # An expected failure keeps all its trials, since it must find its loss. It ends at the first.
    if server and not SOAK and name not in {"outbox", *known_losses(repeat_spawns=repeat_spawns)}:
        chosen = chosen[SERVER_STRIDE // 2 if repeat_spawns else 0 :: SERVER_STRIDE]
    with sandbox_on(server) as sandbox:
        for trial in chosen:
            judge(program, trial, sandbox, repeat_spawns=repeat_spawns)
    count("runs compared with a plain queue", len(chosen))
    count("points chosen for a fault", sum(len(trial.points) for trial in chosen))
