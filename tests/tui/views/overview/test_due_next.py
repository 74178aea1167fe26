"""The overview shows what is due next, and a lease is extended and a retry woken without leaving it."""

from datetime import timedelta

import pytest

from dura import DurableEngine, RetryStrategy
from dura.monitor import Monitor
from dura.monitor.format.format_values import NOTHING
from dura.records import TaskRow, Want
from dura_tui.first_read import OVERVIEW
from support.stores.claims import at_once, started
from support.stores.clocks import ManualClock
from support.stores.stores import Address
from tui.support.harness import Screen, fill, monitor, running, says, table, text, tick, until, view


def back_off(engine: DurableEngine, name: str = "sync_crm") -> str:
    """Let a task fail its first attempt. The next one is due in ten minutes."""
    task = started(engine, name=name, retry=RetryStrategy(kind="fixed", base_seconds=600, jitter_factor=0))
    reason = {"type": "TimeoutError", "message": "no answer"}
    engine.fail_run(run_id=task.run_id, reason=reason, claim_token=task.claim_token)
    return task.task_id


def stored(path: Address, clock: ManualClock, task_id: str) -> TaskRow:
    with Monitor(path, clock=clock) as reader:
        return reader.snapshot(Want(chosen=(task_id,))).chosen[0]


def is_due(task: TaskRow, clock: ManualClock) -> bool:
    return task.due_at is None or task.due_at <= clock()


def due_lines(pilot: Screen) -> list[str]:
    """The rows of Due next on a narrow screen, with single spaces."""
    shown = text(pilot).partition("─ Due next")[2].partition("─ Tasks")[0]
    return [" ".join(line.split()) for line in shown.splitlines()[1:] if line]


async def tab_to_due_next(pilot: Screen) -> None:
    for _ in range(3):
        if table(pilot).id != "due":
            await pilot.press("tab")
    assert table(pilot).id == "due"


async def test_an_unrenewed_lease_is_named_before_it_expires_and_x_y_extends_it(
    path: Address, engine: DurableEngine, clock: ManualClock
) -> None:
    task = started(engine, name="export", lease=60)
    ends = clock() + timedelta(seconds=60)
    async with running(path, clock) as pilot:
        await says(pilot, "no alarm", "lease ends")
        await tick(pilot, clock, 46)
        await pilot.press("r")
        await says(pilot, "▲ export  loses its lease in 14s", "x extend", "X release", task.task_id[-8:])
        await pilot.press("x", "y")
        assert stored(path, clock, task.task_id).due_at > ends
        await until(pilot, lambda: "no alarm" in text(pilot) and "→ Extend" not in text(pilot))
        assert monitor(pilot).main.shown == "overview"


async def test_w_y_wakes_a_retrying_task_from_its_problem(
    path: Address, engine: DurableEngine, clock: ManualClock
) -> None:
    task_id = back_off(engine)
    async with running(path, clock) as pilot:
        await says(pilot, "TimeoutError: no answer", "w wake")
        assert table(pilot).id == "problems"
        await pilot.press("w", "y")
        assert is_due(stored(path, clock, task_id), clock)


async def test_w_wakes_all_retries_of_a_problem_and_no_other_sleeping_task(
    path: Address, engine: DurableEngine, clock: ManualClock
) -> None:
    retried, other = [back_off(engine), back_off(engine)], back_off(engine, "sync_shop")
    later = engine.spawn_task(name="sync_crm", params=None, available_after=timedelta(hours=1)).task_id
    async with running(path, clock) as pilot:
        await says(pilot, "w wake")
        assert table(pilot).record.label == "sync_crm"
        await pilot.press("w")
        await says(pilot, *(task_id[-8:] for task_id in retried))
        await pilot.press("2", "enter", "y")
        await until(pilot, lambda: all(is_due(stored(path, clock, each), clock) for each in retried))
        assert not any(is_due(stored(path, clock, each), clock) for each in (other, later))


async def test_w_y_wakes_a_retrying_task_from_due_next(
    path: Address, engine: DurableEngine, clock: ManualClock
) -> None:
    first = back_off(engine)
    clock.advance(1)
    second = back_off(engine)
    async with running(path, clock) as pilot:
        await tab_to_due_next(pilot)
        await pilot.press("j")
        await says(pilot, f"sync_crm  {second[-8:]}  TimeoutError: no answer", "w wake")
        await pilot.press("w", "y")
        assert [is_due(stored(path, clock, each), clock) for each in (first, second)] == [False, True]


async def test_a_lease_is_extended_opened_and_released_from_due_next(
    path: Address, engine: DurableEngine, clock: ManualClock
) -> None:
    task_id = started(engine, name="export", lease=60).task_id
    async with running(path, clock) as pilot:
        await tab_to_due_next(pilot)
        await says(pilot, f"export  {task_id[-8:]}  worker w1")
        await pilot.press("x", "y")
        assert stored(path, clock, task_id).due_at > clock() + timedelta(seconds=60)
        await pilot.press("enter")
        assert monitor(pilot).main.view.task_id() == task_id
        await pilot.press("escape")
        assert table(pilot).id == "due"
        await pilot.press("X", "y")
        assert stored(path, clock, task_id).state == "pending"


async def test_the_nearest_end_comes_first_and_each_has_its_progress(
    path: Address, engine: DurableEngine, clock: ManualClock
) -> None:
    fill(engine)
    async with running(path, clock, size=(100, 30)) as pilot:
        await says(pilot, "Due next")
        assert due_lines(pilot) == [
            "1m 00s ● resize_image resize_image ────── 0/2 lease ends",
            f"1m 30s ↻ sync_crm sync_crm {NOTHING} retry",
            f"5m 00s ◷ remind {NOTHING} starts",
            "10m ◆ charge_order ord_1 ━━──── 1/3 wait times out",
        ]
        await tick(pilot, clock, 100)
        await pilot.press("r")
        # An expired lease stays at the top. A task that only waits for a worker does not hide what comes next.
        assert [line.split()[:3] for line in due_lines(pilot)] == [
            ["40s", "ago", "●"], ["3m", "20s", "◷"], ["8m", "20s", "◆"], ["10s", "ago", "↻"],
        ]  # fmt: skip


def test_only_the_nearest_tasks_are_read(path: Address, engine: DurableEngine, clock: ManualClock) -> None:
    delays = [timedelta(minutes=minutes) for minutes in range(60, 0, -1)]
    at_once(
        engine, lambda: [engine.spawn_task(name="job", params=None, available_after=each) for each in delays]
    )
    with Monitor(path, clock=clock) as reader:
        page = reader.snapshot(OVERVIEW).tasks
    assert [task.due_at - clock() for task in page.tasks] == sorted(delays)[:20]
    assert page.sorted_of is None, "an index gives this order"


@pytest.mark.parametrize("size", [(80, 24), (120, 34)], ids=str)
async def test_dotted_names_keep_the_part_that_differs(
    size: tuple[int, int], path: Address, engine: DurableEngine, clock: ManualClock
) -> None:
    ends = ("load_cover", "send_digest", "tidy_index")
    for end in ends:
        back_off(engine, f"bookshelf.services.tasks.{end}")
    async with running(path, clock, size=size) as pilot:
        for part in ("problems", "due", "names"):
            rows = view(pilot).query_one(f"#{part}")
            lines = rows.render_lines(rows.outer_size.region)
            shown = "".join(line.text for line in lines[rows.gutter.top + rows._top_lines :])
            assert all(end in shown for end in ends), shown
