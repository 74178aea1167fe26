"""The timeline of a task: lines have the right length, whatever happened to the task."""

from datetime import UTC, datetime, timedelta
from itertools import product
from random import Random

import pytest

from dura import DurableEngine
from dura.monitor.format import cells
from dura.records import AttemptRow, CheckpointRow, Loss, TaskDetail, TaskRow, Waiter
from dura_tui.views import timeline
from support.stores.claims import claim
from support.stores.clocks import ManualClock
from support.stores.stores import Address
from tui.support.harness import Shop, fill, go_to, running, says, table, until

NOW = datetime(2026, 1, 1, 12, tzinfo=UTC)


def ago(seconds: float | None) -> datetime | None:
    return None if seconds is None else NOW - timedelta(seconds=seconds)


def attempt(number: int, state: str, available: float | None, started: float | None, ended: float | None, **rest: object) -> AttemptRow:  # fmt: skip
    return AttemptRow(
        **{
            "run_id": f"run_{number}", "attempt": number, "state": state, "worker_id": None,
            "available_at": ago(available), "started_at": ago(started), "ended_at": ago(ended), "claim_expires_at": None,
            "claim_token": 1, "reclaims": 0, "deferrals": 0, "sleep_cause": None, "wake_event": None,
            "failure_reason": None,
        } | rest,  # type: ignore[arg-type]
    )  # fmt: skip


def step(
    name: str, finished: float | None, run: str = "run_1", value: str | None = "1", took: float | None = 0
) -> CheckpointRow:
    return CheckpointRow(
        name=name, value=value, size=1, finished_at=ago(finished), seconds=took, seconds_exact=name != "lost", run_id=run,
    )  # fmt: skip


def wait(timeout: float | None, event: str = "approved") -> Waiter:
    return Waiter(
        run_id="run_1", task_id="t", name="job", step_name="approval", event_name=event, timeout_at=ago(timeout),
        waiting=True,
    )  # fmt: skip


def task(
    attempts: tuple[AttemptRow, ...], steps: tuple[CheckpointRow, ...] = (), waits: tuple[Waiter, ...] = (),
    *, state: str | None = None, enqueued: float | None = 100, ended: float | None = None, due: float | None = None,
) -> TaskDetail:  # fmt: skip
    started = attempts[0].started_at if attempts else None
    row = TaskRow(
        task_id="t", run_id="run_1", name="job", queue="default", state=state or "running", attempts=len(attempts),
        max_attempts=None, priority=0, enqueued_at=ago(enqueued), started_at=started, ended_at=ago(ended),
        due_at=ago(due), sleep_cause=None, wake_event=None, claim_token=1, steps_done=len(steps), steps_total=None,
        steps_declared=False, idempotency_key=None, error=None,
    )  # fmt: skip
    return TaskDetail(
        task=row, params="null", result=None, steps=(), retry=None, max_reclaims=None, attempts=attempts,
        checkpoints=steps, waits=waits,
    )  # fmt: skip


def lines(detail: TaskDetail, width: int = 10, *, latest: bool = False) -> list[str]:
    of = timeline.scale(detail, NOW, latest=latest)
    return [cells.plain(timeline.draw(track, of, width)) for track in timeline.tracks(detail, NOW)]


def test_queue_work_and_backoff_are_as_long_as_they_lasted() -> None:
    detail = task(
        (attempt(1, "failed", 100, 80, 60), attempt(2, "completed", 30, 20, 0)), state="completed", ended=0
    )
    assert lines(detail) == ["··━━✗     ", "    ┄┄┄·━━"]
    assert lines(detail, 20) == ["····━━━━✗           ", "        ┄┄┄┄┄┄··━━━━"]
    assert lines(detail, latest=True)[1] == "━━━━━━━━━━"


def test_a_step_is_as_long_as_it_took() -> None:
    detail = task(
        (attempt(1, "failed", 100, 100, 60), attempt(2, "running", 30, 30, None)),
        (
            step("a", 80, took=20),
            step("b", 10, "run_2", took=20),
            step("c", 10, "run_2"),
            step("late", 0, "run_2", value=None, took=10),
            step("lost", 0, "run_2", took=10),
        ),
    )
    assert lines(detail)[2:] == ["━━        ", "       ━━ ", "         ━", "         ─", "         ━"]
    notes = [cells.plain(track.note) for track in timeline.tracks(detail, NOW)]
    assert notes == ["40s", "30s", "20s", "20s", "0s", "10s", "≤10s"]


def test_a_sleeping_run_is_asleep_since_its_latest_step_and_a_near_deadline_is_drawn() -> None:
    sleeping = (attempt(1, "sleeping", -50, 100, None, sleep_cause="event", wake_event="approved"),)
    detail = task(sleeping, (step("a", 50, took=50),), (wait(-50),), state="sleeping", due=-50)
    assert lines(detail, 15) == ["━━━━━─────     ", "━━━━━          ", "     ─────    ┊"]
    far = task(sleeping, (step("a", 50),), (wait(-500),), state="sleeping", due=-500)
    assert lines(far)[2] == "     ─────"


def test_a_cancelled_sleeper_was_idle_and_a_requeued_task_was_not_delayed() -> None:
    detail = task(
        (attempt(1, "cancelled", -50, 100, 20),), (step("a", 99, took=1),), state="cancelled", ended=20
    )
    assert lines(detail, 8) == ["━───────", "━       "]
    requeued = (attempt(1, "cancelled", 100, 100, None), attempt(2, "completed", 40, 20, 0))
    detail = task(requeued, state="completed", ended=0)
    assert lines(detail) == ["━         ", "      ··━━"]
    assert [cells.plain(track.note) for track in timeline.tracks(detail, NOW)] == ["", "20s"]
    made = f"{int((NOW.timestamp() - 40) * 1000):012x}7{'0' * 19}"
    after = attempt(2, "completed", 40, 20, 0, run_id=made)
    assert lines(task((attempt(1, "failed", 100, 100, 90), after), state="completed", ended=0)) == [
        "━✗        ",
        "      ··━━",
    ]


def test_a_delay_before_the_first_attempt_is_drawn_until_now() -> None:
    delayed = (attempt(1, "sleeping", -200, None, None, sleep_cause="delay"),)
    assert lines(task(delayed, state="sleeping", due=-200)) == ["┄┄┄┄┄┄┄┄┄┄"]
    pending = (attempt(1, "pending", 40, None, None),)
    assert lines(task(pending, state="pending")) == ["┄┄┄┄┄┄····"]


def test_what_lasted_no_time_has_a_sign_and_an_attempt_before_the_scale_has_none() -> None:
    done = task((attempt(1, "completed", 100, 100, 100),), (step("a", 100),), state="completed", ended=100)
    assert lines(done, 5) == ["━    ", "━    "]
    detail = task((attempt(1, "failed", 100, 90, 80), attempt(2, "running", 10, 10, None)))
    assert lines(detail, latest=True) == ["          ", "━━━━━━━━━━"]


def test_a_lost_attempt_says_when_it_was_lost_and_who_went_on() -> None:
    lost = Loss(at=ago(60), worker_id="web1:90:worker_1", taken_over_by="web2:77:worker_3")
    detail = task((attempt(1, "running", 90, 90, None, loss=lost),), enqueued=90)
    assert lines(detail, 9)[0] == "━━━!━━━━━"
    assert cells.plain(timeline.tracks(detail, NOW)[1].words) == "web1:90, resumed by web2:77"
    assert [cells.plain(track.note) for track in timeline.tracks(detail, NOW)] == ["1m 30s", "1m ago"]


TIMES = (None, 200.0, 50.0, -300.0)
STATES = ("pending", "running", "sleeping", "completed", "failed", "cancelled")


@pytest.mark.parametrize("state", STATES)
def test_no_combination_of_times_breaks_a_line(state: str) -> None:
    # The times of the attempt decide most, so they come in every combination, and the others by chance.
    dice = Random(state)
    for available, started, ended in product(TIMES, repeat=3):
        finished, timeout = dice.choice(TIMES[1:3]), dice.choice(TIMES[::3])
        attempts = (attempt(1, "failed", 100, started, 90), attempt(2, state, available, started, ended))
        steps = (step("a", finished), step("b", ended, "run_2", value=None))
        for enqueued in (None, 100, -40):
            detail = task(
                attempts, steps, (wait(timeout),), state=state, enqueued=enqueued, ended=ended, due=timeout
            )
            for latest in (False, True):
                of = timeline.scale(detail, NOW, latest=latest)
                assert of.end >= of.start
                for track in timeline.tracks(detail, NOW):
                    assert len(cells.plain(timeline.draw(track, of, 17))) == 17
                    assert "-" not in cells.plain(track.note)
                for width in (0, 4, 30):
                    assert len(cells.plain(timeline.axis(of, width))) == width


async def test_the_detail_draws_the_task_then_its_latest_attempt_then_the_facts(
    path: Address, engine: DurableEngine, clock: ManualClock
) -> None:
    shop: Shop = fill(engine)
    clock.advance(40)
    engine.requeue_task(shop.failed)
    clock.advance(20)
    for _ in range(3):
        held = claim(engine)
        if held.task_id == shop.failed:
            break
    async with running(path, clock) as pilot:
        await go_to(pilot, "5", shop.failed)
        await pilot.press("enter")
        await says(pilot, "✓ load", "t timeline")
        await pilot.press("t")
        await says(
            pilot,
            "whole task",
            "00:00:00",
            "+1m 00s",
            "✗ attempt 1 failed",
            "● attempt 2 running",
            "━ active",
        )
        await until(pilot, lambda: table(pilot).id == "times")
        await pilot.press("down", "enter")
        await says(pilot, "why attempt 1 failed")
        await pilot.press("escape", "t")
        await says(pilot, "latest run", "00:01:00", "t facts")
        await pilot.press("t")
        await says(pilot, "params", "t timeline")
