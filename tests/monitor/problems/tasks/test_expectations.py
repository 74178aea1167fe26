"""What users declare with `Expect` raises alarms, and replaces what dura has learnt."""

import json
from collections.abc import Callable
from dataclasses import replace
from datetime import timedelta
from typing import Any

import pytest

from dura import Debounce, Dura, DurableEngine, Every, Expect, InvalidValue, Limit, Rate
from dura.base.clock import system_clock
from dura.cli import main as dura
from dura.filters import parse
from dura.metrics import StoreCollector
from dura.monitor import Monitor
from dura.monitor.format.cells import plain
from dura.monitor.problems.collect import problems, with_verdict
from dura.monitor.problems.problem import Kind, Problem, Severity
from dura.records import Cause, Holdup, Reason, Snapshot, Symptom, TaskQuery, Want
from dura.store.spawning.task_rules import Change, write
from dura.store.statistics.recorder import record
from monitor.metrics.scrapes import scrape
from support.processes.waiting import wait_until
from support.stores.claims import claim
from support.stores.clocks import ManualClock
from support.stores.stores import Address

pytestmark = pytest.mark.server

MINUTE, HOUR, DAY = 60, 3_600, 86_400


class Shop:
    """A store to which versions of an application are deployed."""

    def __init__(self, engine: DurableEngine, path: Address, clock: ManualClock) -> None:
        self.engine, self.path, self.clock = engine, path, clock

    def deploy(self, expect: Expect | None, name: str = "ingest", app: str = "shop", **options: Any) -> Any:
        self.app = Dura(self.path, name=app)
        self.app.use(self.engine)
        task = self.app.task(name=name, expect=expect, **options)(lambda: None)
        self.app.register_rules()
        return task

    def look(self, want: Want | None = None) -> Snapshot:
        with Monitor(self.path, clock=self.clock) as monitor:
            return monitor.snapshot(want or with_verdict(Want(complete=True)))

    def unmet(self) -> list[Problem]:
        return [each for each in problems(self.look(), self.clock()) if each.kind is Kind.UNMET_EXPECTATION]

    def after(self, seconds: float) -> list[str]:
        self.clock.advance(seconds)
        return [plain(each.text) for each in self.unmet()]

    def shown(self) -> set[str]:
        """The ids of the tasks that the filter of the only warning shows."""
        [problem] = self.unmet()
        page = self.look(Want(tasks=TaskQuery(where=parse(problem.filter)))).tasks
        assert page is not None
        return {each.task_id for each in page.tasks}

    def start(self) -> Callable[[], object]:
        """Claim a task, and return the call that completes it."""
        task = claim(self.engine, timeout_secs=30 * DAY)
        return lambda: self.engine.complete_run(run_id=task.run_id, claim_token=task.claim_token)


@pytest.fixture
def shop(engine: DurableEngine, path: Address, clock: ManualClock) -> Shop:
    return Shop(engine, path, clock)


def silent(time: str, name: str = "ingest") -> list[str]:
    return [f"{name} is silent: no task has arrived in the last {time}, but one is expected every 15m"]


# --- the declaration --------------------------------------------------------------------------------------------------


def test_durations_are_read_as_everywhere() -> None:
    expect = Expect(start_within=30, finish_within=timedelta(minutes=2), every="1h")
    assert expect.seconds() == {"start_within": 30, "finish_within": 120, "every": HOUR}


@pytest.mark.parametrize(
    ("arguments", "error"),
    [
        ({}, "Expect needs start_within, finish_within or every"),
        ({"start_within": "soon"}, "start_within: .*soon"),
        ({"start_within": True}, "start_within"),
        ({"finish_within": 0}, "finish_within must be more than 0 seconds"),
        ({"finish_within": float("inf")}, "finish_within must be a finite"),
        ({"every": "30d"}, "every must be .* at most 8 days, not '30d'"),
    ],
)
def test_bad_durations_are_refused(arguments: dict[str, Any], error: str) -> None:
    with pytest.raises(InvalidValue, match=error):
        Expect(**arguments)


def test_a_bare_duration_is_refused_with_an_example() -> None:
    with pytest.raises(InvalidValue, match=r"expect of ingest must be an Expect, such as .*, not '5m'"):
        Dura("never opened").task(name="ingest", expect="5m")(lambda: None)  # type: ignore[call-overload]


# --- starts and ends --------------------------------------------------------------------------------------------------


def test_a_late_start_warns_until_a_later_one_is_in_time(shop: Shop) -> None:
    task_id = shop.deploy(Expect(start_within="1m")).spawn().task_id
    assert shop.after(60) == []
    assert shop.after(30) == ["ingest is late: 1 task has not started within 1m; it has been due for 1m 30s"]
    assert [(each.severity, each.task_id, each.tasks) for each in shop.unmet()] == [
        (Severity.WARNING, task_id, 1)
    ]
    complete = shop.start()
    was_late = ["ingest was late: 1 task started after 1m 30s, but the expected limit is 1m"]
    assert shop.after(MINUTE) == was_late
    complete()
    assert shop.after(4 * MINUTE) == was_late
    assert shop.shown() == {task_id}
    assert shop.after(DAY) == was_late
    shop.app.tasks["ingest"].spawn()
    assert shop.after(1) == was_late
    shop.start()
    assert shop.after(0) == []


def test_a_late_end_counts_the_wait_for_a_worker(shop: Shop) -> None:
    shop.deploy(Expect(finish_within="10m")).spawn()
    shop.clock.advance(6 * MINUTE)
    complete = shop.start()
    assert shop.after(6 * MINUTE) == [
        "ingest is late: 1 task has not ended within 10m; it has been due for 12m"
    ]
    complete()
    assert shop.after(MINUTE) == ["ingest was late: 1 task ended after 12m, but the expected limit is 10m"]
    shop.app.tasks["ingest"].spawn()
    shop.start()()
    assert shop.after(4 * MINUTE)
    assert shop.after(1) == []


def test_a_late_end_is_remembered_behind_many_tasks_of_other_names(shop, monkeypatch):
    monkeypatch.setattr("dura.monitor.problems.expectations._MAX_RECENT_TASKS", 2)
    late = shop.deploy(Expect(finish_within="1m")).spawn().task_id
    for _ in range(4):
        shop.clock.advance(10 * MINUTE)
        shop.start()()
        shop.clock.advance(1)
        record(shop.engine.database)
        shop.engine.spawn_task(name="other", params=None)
    assert shop.shown() == {late}
    assert shop.after(9 * DAY) == []


def test_a_late_start_does_not_warn_again_when_its_task_ends_last(shop):
    ingest = shop.deploy(Expect(start_within="1m"))
    ingest.spawn()
    shop.clock.advance(HOUR)
    complete = shop.start()
    shop.clock.advance(1)
    ingest.spawn()
    shop.start()()
    assert shop.after(HOUR) == []
    complete()
    assert shop.after(1) == []


@pytest.mark.parametrize("count", [3, 12])
def test_the_filter_shows_the_late_tasks(shop: Shop, count: int) -> None:
    ingest = shop.deploy(Expect(finish_within="1m"))
    ingest.spawn()
    shop.start()()
    late = {ingest.spawn().task_id for _ in range(count)}
    shop.clock.advance(HOUR)
    ingest.spawn()
    assert shop.after(0) == [
        f"ingest is late: {count} tasks have not ended within 1m; the oldest has been due for 1h"
    ]
    assert shop.shown() == late


@pytest.mark.parametrize("options", [{}, {"debounce": Debounce("all", "1h")}, {"limit": Limit("all", 1)}])
def test_time_counts_from_the_end_of_a_delay(shop: Shop, options: dict[str, Any]) -> None:
    ingest = shop.deploy(Expect(start_within="1m", finish_within="2m"), **options)
    (ingest if "debounce" in options else ingest.options(delay="1h")).spawn()
    assert shop.after(HOUR + MINUTE) == []
    assert shop.after(10) == ["ingest is late: 1 task has not started within 1m; it has been due for 1m 10s"]


def test_a_wait_for_a_limit_counts_but_not_the_delay_before_it(shop: Shop) -> None:
    ingest = shop.deploy(Expect(start_within="1m"), limit=Limit("all", 1))
    ingest.spawn()
    shop.start()
    ingest.options(delay="1h").spawn()
    shop.clock.advance(HOUR)
    assert shop.engine.claim_task(worker_id="other") is None
    assert shop.after(MINUTE) == []
    assert shop.after(10) == ["ingest is late: 1 task has not started within 1m; it has been due for 1m 10s"]


def test_a_wait_for_a_rate_counts(shop: Shop) -> None:
    ingest = shop.deploy(Expect(start_within="1m"), rate=Rate("all", 1, per="1h"))
    handles = [ingest.spawn(), ingest.spawn()]
    with shop.app.workers(1):
        wait_until(lambda: {each.status() for each in handles} == {"completed", "sleeping"})
    assert shop.after(70) == ["ingest is late: 1 task has not started within 1m; it has been due for 1m 10s"]


def test_a_paused_queue_counts_and_is_named_in_the_advice(shop: Shop) -> None:
    shop.deploy(Expect(start_within="1m"), queue="mail").spawn()
    shop.engine.pause_queue("mail")
    shop.clock.advance(HOUR)
    assert [each.advice for each in shop.unmet()] == ["unpause queue mail with `dura resume`"]


def test_a_requeued_task_counts_anew(shop: Shop) -> None:
    handle = shop.deploy(Expect(start_within="1m", finish_within="10m")).spawn()
    task = claim(shop.engine)
    shop.engine.fail_run(
        run_id=task.run_id, reason={"type": "KeyError"}, retryable=False, claim_token=task.claim_token
    )
    shop.clock.advance(DAY)
    shop.engine.requeue_task(handle.task_id)
    assert shop.after(MINUTE) == []
    assert shop.after(10) == ["ingest is late: 1 task has not started within 1m; it has been due for 1m 10s"]
    shop.start()()
    assert shop.after(0) == ["ingest was late: 1 task started after 1m 10s, but the expected limit is 1m"]


def test_a_late_task_is_found_behind_many_older_ones(shop: Shop, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("dura.monitor.problems.expectations._MAX_LIVE_TASKS", 2)
    ingest = shop.deploy(Expect(start_within="1m"))
    for _ in range(5):
        ingest.options(delay="1d").spawn()
        shop.clock.advance(MINUTE)
    assert "expectations" in shop.look(Want(symptoms=True)).truncated
    ingest.spawn()
    assert shop.after(70) == [
        "ingest is late: at least 1 task has not started within 1m; it has been due for 1m 10s"
    ]


# --- arrivals ---------------------------------------------------------------------------------------------------------


def test_silence_counts_from_the_first_declaration_and_then_from_the_latest_task(shop: Shop) -> None:
    shop.deploy(Expect(every="1h"))
    assert shop.after(14 * MINUTE) == []
    ingest = shop.deploy(Expect(every="15m"))
    assert shop.after(2 * MINUTE) == silent("16m")
    ingest.spawn()
    assert shop.after(0) == []
    shop.start()()
    assert shop.after(15 * MINUTE) == []
    assert shop.after(5 * MINUTE) == silent("20m")


def test_an_arrival_is_known_after_cleanup_has_removed_its_task(shop: Shop) -> None:
    ingest = shop.deploy(Expect(every="15m"))
    shop.clock.advance(HOUR)
    ingest.spawn()
    shop.start()()
    shop.clock.advance(MINUTE)
    record(shop.engine.database)
    shop.engine.cleanup(ttl=timedelta(seconds=1))
    assert not any(shop.look().totals().values())
    assert shop.after(10 * MINUTE) == []
    assert shop.after(10 * MINUTE) == silent("20m")
    assert shop.after(30 * DAY) == silent("9d")


def test_the_check_and_the_metrics_need_no_pool(shop: Shop, capsys: pytest.CaptureFixture[str]) -> None:
    shop.clock.advance((system_clock() - shop.clock()).total_seconds() - HOUR)
    shop.deploy(Expect(every="15m"))
    assert dura(["status", str(shop.path), "--check", "--json"]) == 1
    assert [each["kind"] for each in json.loads(capsys.readouterr().out)["problems"]] == ["unmet_expectation"]
    assert scrape(StoreCollector(shop.path))["dura_problems", "unmet_expectation", "warning"] == 1


def test_an_async_task_is_declared_when_its_workers_start(shop: Shop) -> None:
    app = Dura(shop.path)
    app.use(shop.engine)

    @app.task(expect=Expect(every="15m"))
    async def ingest() -> None: ...

    with app.workers(1):
        ingest.options(priority=1).spawn().result(timeout=60)
    assert shop.after(HOUR) == silent("1h")


# --- deploys ----------------------------------------------------------------------------------------------------------


def test_only_its_own_application_removes_a_declaration(shop: Shop) -> None:
    shop.deploy(Expect(every="15m"))
    shop.deploy(None, app="other")
    shop.deploy(None, "tidy", app="other")
    assert shop.after(HOUR) == silent("1h")
    shop.deploy(None)
    assert shop.look().expectations == ()
    shop.deploy(Expect(every="15m"))
    assert shop.after(MINUTE) == []


def test_a_task_that_a_deploy_has_lost_is_expected_until_the_advised_command_retires_it(shop):
    shop.deploy(Expect(every="15m"))
    shop.clock.advance(HOUR)
    shop.deploy(None, "tidy")
    with shop.app.workers(1):
        wait_until(lambda: shop.look().pools)
        assert shop.after(0) == silent("1h")
    [problem] = shop.unmet()
    _, *words = problem.advice.split("`")[1].split()
    assert dura([str(shop.path) if word == "PATH" else word for word in words]) == 0
    shop.deploy(None, "tidy")
    assert shop.after(HOUR) == []


def test_a_renamed_task_keeps_its_silence_and_its_old_tasks(shop: Shop) -> None:
    expect = Expect(start_within="1m", every="15m")
    old = shop.deploy(expect)
    shop.clock.advance(HOUR)
    shop.deploy(expect, "intake", was="ingest")
    assert shop.after(0) == silent("1h", "intake")
    task_id = old.spawn().task_id
    assert shop.after(70) == ["intake is late: 1 task has not started within 1m; it has been due for 1m 10s"]
    assert shop.shown() == {task_id}


@pytest.mark.parametrize("damage", [[], {"seconds": {"every": 1}}, {"seconds": {"start_within": "x"}}])
def test_a_damaged_declaration_is_ignored_until_a_pool_replaces_it(shop: Shop, damage: object) -> None:
    shop.engine.database.write(lambda tx: write(tx, Change("ingest", "expectation", json.dumps(damage))))
    assert shop.after(HOUR) == []
    shop.deploy(Expect(every="15m"))
    assert shop.after(HOUR) == silent("1h")


# --- the learnt rules -------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("expect", "left"),
    [
        (Expect(every="1h"), {Kind.BACKLOG, Kind.SLOWER, Kind.STUCK, Kind.RETRYING}),
        (Expect(start_within="1h"), {Kind.SLOWER, Kind.STUCK, Kind.RETRYING}),
        (Expect(finish_within="1h"), {Kind.RETRYING}),
    ],
)
def test_a_limit_replaces_the_symptoms_about_the_same_thing(
    shop: Shop, expect: Expect, left: set[Kind]
) -> None:
    shop.deploy(expect)
    snapshot = shop.look()

    def kinds(name: str) -> set[Kind]:
        symptoms = (
            Symptom(name=name, kind="stuck", behind="worker", tasks=40, seconds=HOUR),
            Symptom(name=name, kind="slower", seconds=400, usual_seconds=1),
            Symptom(name=name, kind="overdue", tasks=40, seconds=HOUR, usual_seconds=1),
            Symptom(name=name, kind="failing", failed=40, seconds=600),
        )
        found = (problems(replace(snapshot, symptoms=(each,)), snapshot.taken_at) for each in symptoms)
        return {problem.kind for each in found for problem in each}

    assert kinds("ingest") == left
    assert len(kinds("other")) == 4


@pytest.mark.parametrize(
    ("expect", "kinds"),
    [(Expect(start_within="1d"), {Kind.HUNG, Kind.SCHEDULE_STUCK}), (Expect(finish_within="1d"), set())],
)
@pytest.mark.parametrize("cause", [Cause.HUNG, Cause.RUNNING])
def test_a_limit_for_the_end_replaces_hangs_and_stuck_schedules(
    shop: Shop, expect: Expect, kinds: set[Kind], cause: Cause
) -> None:
    ingest = shop.deploy(expect)
    shop.app.schedule("often", Every("1h", overlap="skip"), ingest)
    for number in range(6):
        shop.app._upkeep_now()
        if number == 1:
            shop.start()
        shop.clock.advance(HOUR)
    snapshot = shop.look()
    assert snapshot.schedules[0].skipped_for is not None
    hang = Reason(
        task_id=snapshot.schedules[0].skipped_for.task_id, name="ingest", queue="default", cause=cause
    )
    found = problems(
        replace(snapshot, holdups=(Holdup(chain=(hang,), tasks=1, waiting=0, waiting_since=None),)),
        snapshot.taken_at,
    )
    assert {each.kind for each in found} & {Kind.HUNG, Kind.SCHEDULE_STUCK} == kinds


@pytest.mark.parametrize("why", ["others wait", "it is late"])
def test_a_limit_hides_no_hang_that_does_harm(shop, why):
    ingest = shop.deploy(Expect(finish_within="2d"), limit=Limit("all", 1))
    ingest.spawn()
    shop.start()
    shop.clock.advance(2 * HOUR)
    assert Kind.HUNG not in {each.kind for each in problems(shop.look(), shop.clock())}
    if why == "others wait":
        ingest.spawn()
        assert shop.engine.claim_task(worker_id="other") is None
    else:
        shop.clock.advance(2 * DAY)
    assert Kind.HUNG in {each.kind for each in problems(shop.look(), shop.clock())}


def test_a_delay_goes_on_counting_between_two_reads(shop: Shop) -> None:
    shop.deploy(Expect(start_within="1m")).spawn()
    shop.clock.advance(2 * MINUTE)
    found = problems(shop.look(), shop.clock() + timedelta(minutes=3))
    [late] = (each for each in found if each.kind is Kind.UNMET_EXPECTATION)
    assert plain(late.text).endswith("it has been due for 5m 00s")
