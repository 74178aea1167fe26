"""What the metrics say about a store, and about one that cannot be read."""

import logging
import shutil
import threading
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from cli.program.shop import NASTY, stock
from dura import Context, Dura, DurableEngine, InvalidValue, StoreBusy
from dura.metrics import StoreCollector, gauges
from dura.monitor.problems.problem import Kind, Severity
from monitor.metrics.promtool import promtool
from monitor.metrics.scrapes import DOWN, parsed, scrape, series, text_of
from support.processes.waiting import wait_until
from support.stores.claims import started
from support.stores.clocks import ManualClock
from support.stores.stores import Address

pytestmark = pytest.mark.server


def test_an_empty_store_has_a_zero_for_every_problem(engine: DurableEngine, path: Address) -> None:
    found = scrape(StoreCollector(path))
    assert found["dura_up",] == 1
    for name in ("dura_problems", "dura_problem_tasks"):
        assert {found[name, kind, severity] for kind in Kind for severity in Severity} == {0}
    assert found["dura_store_size_bytes",] > 0
    assert (("dura_wal_size_bytes",) in found) is isinstance(path, Path)
    assert found["dura_read_incomplete",] == 0


def test_a_backlog_and_its_problem_return_to_zero(
    engine: DurableEngine, path: Address, clock: ManualClock
) -> None:
    collector = StoreCollector(path, clock=clock)
    tasks = [engine.spawn_task(name="send", params=number, queue="mail") for number in range(3)]
    clock.advance(600)
    before = scrape(collector)
    assert series(before, "dura_tasks") == {("send", "mail", "pending"): 3}
    assert (before["dura_ready_runs", "mail"], before["dura_oldest_ready_age_seconds", "mail"]) == (3, 600)
    [(problem, count)] = series(before, "dura_problems").items()
    assert (problem[1], count) == ("critical", 1)
    assert series(before, "dura_problem_tasks") == {problem: 3}
    for task in tasks:
        engine.cancel_task(task.task_id)
    after = scrape(collector)
    assert after.keys() == before.keys()
    assert series(after, "dura_tasks") == {("send", "mail", "cancelled"): 3}
    for name in ("dura_ready_runs", "dura_oldest_ready_age_seconds", "dura_problems", "dura_problem_tasks"):
        assert series(after, name) == {}


def test_pauses_limits_and_failures_are_counted(
    engine: DurableEngine, path: Address, clock: ManualClock
) -> None:
    engine.complete_run(run_id=started(engine, name="send").run_id, result=None)
    engine.fail_run(run_id=started(engine, name="send", max_attempts=1).run_id, reason={"type": "KeyError"})
    engine.pause_queue("mail")
    engine.limit_queue("reports", 2)
    found = scrape(StoreCollector(path, clock=clock))
    assert (found["dura_queue_paused", "mail"], found["dura_queue_paused", "default"]) == (1, 0)
    assert series(found, "dura_queue_limit") == {("reports",): 2}
    for name in ("dura_open_failures", "dura_recent_completed_tasks", "dura_recent_failed_attempts"):
        assert found[name,] == 1


def test_idle_and_busy_workers_and_questions_are_counted(store: DurableEngine, path: Address) -> None:
    app, collector, release = Dura(path), StoreCollector(path), threading.Event()
    app.use(store)

    @app.task
    def hold() -> None:
        release.wait(60)

    @app.task
    def approve(ctx: Context) -> bool:
        return ctx.ask("ship", "Ship it?")

    def settled() -> bool:
        found = scrape(collector)
        return found["dura_open_questions",] == 1 and series(found, "dura_workers") == {
            ("alive", "busy"): 1,
            ("alive", "idle"): 2,
        }

    with app.workers(3):
        try:
            hold.spawn()
            approve.spawn()
            wait_until(settled)
            assert series(scrape(collector), "dura_pools") == {("alive",): 1}
        finally:
            release.set()
    found = scrape(collector)
    assert found["dura_pools", "alive"] == found["dura_workers", "alive", "idle"] == 0


def test_labels_hold_no_ids_keys_or_values_and_promtool_accepts_them(path: Address) -> None:
    shop = stock(path)
    engine = DurableEngine(path)
    for name in (NASTY, 'a"b\\', "line\nbreak", "line\\nbreak", "雪"):
        engine.spawn_task(name=name, params=None, queue=name)
    engine.close()
    text = text_of(StoreCollector(path))
    for stored in (shop.failed[-8:], shop.running[-8:], "ord_1", "ValueError", "\x1b", str(path)):
        assert stored not in text
    assert parsed(text)["dura_ready_runs", "line\\nbreak"] == 2
    assert " counter\n" not in text
    promtool("check", "metrics", given=text)


def test_queues_and_names_beyond_the_limit_share_their_series(
    engine: DurableEngine, path: Address, clock: ManualClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(gauges, "_MAX_QUEUES", 1)
    monkeypatch.setattr(gauges, "_MAX_TASK_NAMES", 1)
    for queue in "abc":
        engine.spawn_task(name="send", params=None, queue=queue)
        clock.advance(10)
    found = scrape(StoreCollector(path, clock=clock))
    assert series(found, "dura_tasks") == {("send", "a", "pending"): 1, ("(other)", "(other)", "pending"): 2}
    assert series(found, "dura_ready_runs") == {("a",): 1, ("(other)",): 2}
    assert series(found, "dura_oldest_ready_age_seconds") == {("a",): 30, ("(other)",): 20}


def test_a_store_that_comes_and_goes_leaves_no_old_numbers(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level(logging.INFO, "dura.metrics")
    path = tmp_path / "store.db"
    collector = StoreCollector(path)
    assert scrape(collector) == scrape(collector) == DOWN
    assert not path.exists()
    DurableEngine(path).close()
    assert scrape(collector)["dura_up",] == 1
    path.write_text("no store" * 100)
    assert scrape(collector) == DOWN
    logged = [record for record in caplog.records if record.name == "dura.metrics"]
    assert [record.levelname for record in logged] == ["WARNING", "INFO", "WARNING"]
    assert all(str(path) in record.getMessage() for record in logged)


def test_scrapes_of_a_store_that_hangs_share_one_read_and_end(
    engine: DurableEngine, path: Address, clock: ManualClock
) -> None:
    release, readers = threading.Event(), set()
    release.set()  # The collector tries its clock.

    def hanging_clock():
        readers.add(threading.current_thread())
        release.wait(60)
        return clock()

    collector = StoreCollector(path, timeout=0.05, clock=hanging_clock)
    readers.clear()
    release.clear()
    try:
        with ThreadPoolExecutor(8) as scrapers:
            assert list(scrapers.map(scrape, [collector] * 16)) == [DOWN] * 16
        with pytest.raises(StoreBusy, match=r"could not be read within 0\.05 seconds"):
            collector.measure()
        wait_until(lambda: readers)
    finally:
        release.set()
    [reader] = readers
    reader.join()
    collector._timeout = 60
    assert scrape(collector)["dura_up",] == 1


@pytest.mark.parametrize("timeout", [0, -1, float("nan"), "soon"])
def test_a_wrong_timeout_is_refused(timeout: float) -> None:
    with pytest.raises(InvalidValue, match="timeout"):
        StoreCollector("store.db", timeout=timeout)


def test_a_store_of_an_older_version_does_not_claim_to_have_no_pools(tmp_path: Path) -> None:
    for file in (Path(__file__).parents[2] / "fixtures").glob("store-1.3.0.db*"):
        shutil.copy(file, tmp_path)
    found = scrape(StoreCollector(tmp_path / "store-1.3.0.db"))
    assert series(found, "dura_tasks")
    assert ("dura_pools", "alive") not in found
