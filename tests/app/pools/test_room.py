"""A pool claims only what it has room for."""

import asyncio
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from dataclasses import replace
from typing import Any

import pytest

from dura import Dura, DurableEngine
from dura.app import start_pools
from dura.store.claims import claim_by_name
from dura.store.claims.claim_by_name import Search
from dura.store.claims.claim_runs import ClaimRequest
from dura.workers.pool import prepare_pool
from support.processes.waiting import wait_until
from support.stores.clocks import ManualClock
from support.stores.pools import hurry
from support.stores.stores import Address

ANY = ClaimRequest(worker_id="w", lease_seconds=60, queues=None, max_priority=None)


def test_ordinary_tasks_pass_async_ones_that_stay_pending_until_slots_are_free(
    engine: DurableEngine, path: Address, clock: ManualClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    hurry(monkeypatch)
    app, release = Dura(path), threading.Event()
    app.use(engine)

    @app.task
    async def fetch() -> None:
        await asyncio.to_thread(release.wait, 60)

    @app.task
    def mail() -> None: ...

    def counts(name: str) -> dict[str, int]:
        return engine.task_counts_by_name_and_state()[name]

    engine.spawn_many([{"name": "fetch", "params": {}}] * 40)
    with app.workers(3, concurrency=2):
        try:
            mail.options(delay=10).spawn()
            for _ in range(5):
                mail.spawn()
            wait_until(lambda: counts("mail").get("completed") == 5)
            clock.advance(10)
            mail.spawn()
            wait_until(lambda: counts("mail") == {"completed": 7})
            wait_until(lambda: counts("fetch") == {"running": 2, "pending": 38})
        finally:
            release.set()
        wait_until(lambda: counts("fetch") == {"completed": 40})


def test_a_pool_that_has_ignored_commits_for_lack_of_slots_notices_them_again(engine, path):
    app, release = Dura(path), threading.Event()
    app.use(engine)

    @app.task
    async def fetch() -> None:
        await asyncio.to_thread(release.wait, 60)

    first, second = fetch.spawn(), fetch.spawn()
    options = start_pools.new_pool_state(app, stop_event=threading.Event(), poll_interval=3600, concurrency=1)
    with closing(DurableEngine(path)) as other, ThreadPoolExecutor() as threads:
        threads.submit(prepare_pool(options, 2, handle_signals=False, shutdown_grace_secs=60))
        try:
            wait_until(options.is_saturated)
            other.cancel_task(second.task_id)
            release.set()
            first.result(timeout=60)
            third = other.spawn_task(name="fetch", params={})
            assert fetch.handle(third.task_id).result(timeout=60) is None
        finally:
            release.set()
            options.stop_event.set()


def claim_wanted(engine: DurableEngine, search: Search) -> object:
    task = engine.claim_next(replace(ANY, only=search.find(ANY)))
    return task and task.params


def test_a_backlog_is_passed_once_and_in_the_order_of_claims(
    engine: DurableEngine, clock: ManualClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    pages, page = list[int](), claim_by_name._page

    def counted(*args: Any, **how: Any) -> object:
        pages.append(how["most"])
        return page(*args, **how)

    monkeypatch.setattr(claim_by_name, "_page", counted)
    search = Search(engine.database, {"wanted"}, bool)
    engine.spawn_many([{"name": "other", "params": None, "priority": n % 2} for n in range(300)])
    assert (claim_wanted(engine, search), pages) == (None, [])
    for number in range(3):
        clock.advance(1)
        engine.spawn_task(name="wanted", params=number)
    assert claim_wanted(engine, search) == 0
    pages.clear()
    assert (claim_wanted(engine, search), pages) == (1, [16, 16])
    engine.spawn_task(name="wanted", params="urgent", priority=2)
    assert [claim_wanted(engine, search) for _ in range(2)] == ["urgent", 2]
    engine.spawn_task(name="wanted", params="in the middle", priority=1)
    assert [claim_wanted(engine, search) for _ in range(2)] == ["in the middle", None]


def test_pauses_and_limits_that_come_after_the_search_still_hold(engine: DurableEngine) -> None:
    engine.spawn_many([{"name": "wanted", "params": n} for n in range(3)])
    request = replace(ANY, only=Search(engine.database, {"wanted"}, bool).find(ANY))
    engine.pause_queue("default")
    assert engine.claim_next(request) is None
    engine.resume_queue("default")
    engine.limit_queue("default", 2)
    assert [(task := engine.claim_next(request)) and task.params for _ in range(3)] == [0, 1, None]
