"""The symptoms of tasks that come, or wake, far less often than the rules' window of ten minutes."""

import itertools

import pytest

from dura import Context, Dura
from dura.monitor.format.cells import plain
from dura.monitor.problems.collect import alarms, problems, with_verdict
from dura.records import Want
from dura.store.statistics.time_series import DAY, HOUR
from dura.workers.background.periodic_jobs import Recorder
from support.processes.sandboxes import sandbox_on
from support.stores.pools import seen

pytestmark = pytest.mark.slow


class Site:
    def __init__(self, sandbox):
        self.sandbox, self.app, self.failed = sandbox, Dura("app.db"), []

        @self.app.task(attempts=1)
        def scrape(ctx: Context, fails: bool) -> None:
            if fails:
                self.failed.append(ctx.task_id)
                raise PermissionError("407")

        @self.app.task
        def prices(ctx: Context, bad: int, good: int) -> None:
            ctx.try_map("shops", scrape, [True] * bad + [False] * good)

        self.prices, self.recorder = prices, Recorder(self.app.engine)

    def batch(self, bad, good=0):
        self.prices.spawn(bad, good).result()
        return self.after(60)

    def after(self, *pauses):
        """Record after each pause, and return the alarms about failed and stuck tasks."""
        for seconds in pauses:
            self.sandbox.advance(seconds)
            self.recorder.turn()
        snapshot = seen(self.app.engine, with_verdict(Want()))
        found = alarms(problems(snapshot, snapshot.taken_at))
        return [plain(each.text) for each in found if each.kind in ("failed", "stuck")]


@pytest.fixture
def site(server):
    with sandbox_on(server) as sandbox:
        yield Site(sandbox)


@pytest.mark.parametrize("end", ["completions", "acknowledgement", "time"])
def test_silence_after_a_failed_batch_is_no_recovery(site, end):
    assert site.batch(20) == ["scrape had 20 failed tasks in 10m, while 0 completed: PermissionError: 407"]
    for pause in (900, HOUR, 23 * HOUR):
        [said] = site.after(pause)
        assert said.endswith("while 0 completed: PermissionError: 407")
    if end == "completions":
        assert site.batch(1, 5) == ["scrape was failing; it is getting better"]
    elif end == "acknowledgement":
        for task_id in site.failed:
            site.app.engine.acknowledge_task(task_id)
    assert site.after(2 * HOUR if end == "time" else 60, 360) == []


@pytest.mark.parametrize(("good", "shown"), [(0, [False] * 3 + [True] * 2), (1, [False] * 5)])
def test_small_daily_batches_warn_once_ten_children_have_failed_in_a_row(site, good, shown):
    for is_shown in shown:
        assert (bool(site.batch(3, good)), bool(site.after(900, DAY - 960))) == (is_shown, is_shown)


@pytest.mark.parametrize(("pause", "is_stuck"), [("2d", False), ("10m", True)])
def test_a_long_sleep_is_not_stuck_but_an_endless_loop_of_short_ones_is(site, pause, is_stuck):
    @site.app.task
    def drip(ctx: Context, is_trial: bool) -> None:
        for turn in range(1) if is_trial else itertools.count():
            ctx.sleep(f"pause {turn}", "30s" if is_trial else pause)

    for is_trial in (True, False):
        for _ in range(15):
            drip.spawn(is_trial)
        site.after(60, 60)
    assert bool(site.after(HOUR)) == is_stuck


def test_tasks_that_wake_daily_are_not_judged_by_cancelled_ones_alone(site):
    @site.app.task
    def course(ctx: Context) -> None:
        for day in range(10):
            ctx.sleep(f"day {day}", "1d")

    handles = [course.spawn() for _ in range(30)]
    site.after(60, 12 * HOUR)
    for each in handles[:10]:
        each.cancel()
    assert site.after(60, 2 * DAY) == []


def test_daily_tasks_whose_event_no_longer_comes_are_stuck(site):
    @site.app.task
    def report(ctx: Context, day: int) -> None:
        ctx.wait_for_event(f"upload {day}")

    shown = []
    for day in range(19):
        report.spawn(day)
        site.after(60)
        if day < 15:
            site.app.emit(f"upload {day}")
        shown.append(bool(site.after(60, DAY - 120)))
    assert (any(shown[:15]), shown[-2:]) == (False, [True, True])
