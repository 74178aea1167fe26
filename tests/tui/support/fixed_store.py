"""A store that is always the same: a shop at night, with something for every view.

Ids, times and random numbers are fixed. `Fixed` replaces what would depend on the file or the process.
"""

import json
import random
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

import pytest

from dura import ClaimedTask, Context, Dura, DurableEngine, RetryStrategy, WorkflowSuspended, process_task
from dura.base import ids
from dura.base.clock import add_seconds, to_text
from dura.monitor import Monitor
from dura.records import Snapshot, Want
from dura.redaction.rules import BUILT_IN
from dura.store.claims import pool_registry
from dura.store.claims.fencing import record_progress
from dura.store.steps import step_attempts
from support.processes.scheduling import scheduled
from support.scenarios import stalled
from support.scenarios.chats import chatted
from support.scenarios.retried import retried
from support.stores.claims import claim
from support.stores.clocks import ManualClock
from support.stores.series import bad_deploys
from tui.support.company import fill_company
from tui.support.harness import ask

NOW = datetime(2026, 3, 2, 3, 12, tzinfo=UTC)
"""When the pictures are taken."""

SHOWN_PATH = "/srv/shop/orders.db"
"""What the monitor takes for the file's path."""

_PRESENCES = {"web1": "alive", "web2": "gone"}
"""Whether the workers of a host are there; of others nobody knows."""


class Fixed:
    """What the monitor reads: the store as it is, with the file's sizes and the workers' presence made up."""

    def __init__(self, path: Path) -> None:
        self.asked: Want | None = None
        """What the latest look was to hold."""
        self.given: Snapshot | None = None
        """The latest look."""
        self._monitor = Monitor(path, clock=lambda: NOW, redaction=BUILT_IN)

    def snapshot(self, want: Want = Want()) -> Snapshot:  # noqa: B008 - frozen
        found = self._monitor.snapshot(want)
        workers = tuple(
            replace(worker, presence=_PRESENCES.get(worker.worker_id.partition(":")[0], "unknown"))
            for worker in found.workers
        )
        file = replace(found.file, path=SHOWN_PATH, size=1_204_224, wal_size=412_032, reading="live")
        self.given = replace(found, file=file, workers=workers, read_seconds=0.0)
        self.asked = want
        return self.given

    def changed(self) -> bool:
        return self._monitor.changed()

    def close(self) -> None:
        self._monitor.close()


class _Moments:
    """What the ids take for the module `time`."""

    def __init__(self, clock: ManualClock) -> None:
        self._clock = clock

    def time_ns(self) -> int:
        return int(self._clock().timestamp()) * 1_000_000_000


@contextmanager
def _same_every_time(clock: ManualClock) -> Iterator[None]:
    state = random.getstate()
    random.seed(7)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(ids, "time", _Moments(clock))
        patch.setattr(ids, "_last", 0)
        patch.setattr(ids, "_random", random.Random(7))
        patch.setattr("dura.store.claims.claim_runs._random", random.Random(7))
        yield
    random.setstate(state)


class _Night:
    """Plays the night, a call a happening."""

    def __init__(self, engine: DurableEngine, clock: ManualClock) -> None:
        self.engine = engine
        self.clock = clock

    def at(self, time: str) -> None:
        """Go on to a time of day."""
        hours, minutes, seconds = map(int, time.split(":"))
        moment = NOW.replace(hour=hours, minute=minutes, second=seconds)
        assert moment >= self.clock.moment
        self.clock.moment = moment

    def begin(self, name: str, worker: str, *, lease: float = 60, **options: Any) -> ClaimedTask:
        """Spawn a task and let a worker have it at once."""
        ref = self.engine.spawn_task(**{"name": name, "params": {"sku": f"sku-{len(name)}"}, **options})
        task = claim(self.engine, worker_id=worker, timeout_secs=lease, queue=options.get("queue", "default"))
        assert task.run_id == ref.run_id, name
        return task

    def step(self, task: ClaimedTask, name: str, value: object, *, took: float = 1) -> None:
        self.clock.advance(took)
        self.engine.checkpoint(
            task_id=task.task_id, step_name=name, fn=lambda: value, owner_run_id=task.run_id,
            claim_token=task.claim_token,
        )  # fmt: skip

    def complete(self, task: ClaimedTask, result: object = None) -> None:
        self.engine.complete_run(run_id=task.run_id, result=result, claim_token=task.claim_token)

    def fail(self, task: ClaimedTask, kind: str, message: str, *, step: str | None = None) -> None:
        raised = f'  File "/srv/shop/shop.py", line 88, in {task.name}\n    send(row, timeout=30)\n'
        trace = f"Traceback (most recent call last):\n{raised}{kind}: {message}"
        reason = {"type": kind, "message": message, "traceback": trace}
        if step:
            now = to_text(self.engine.now())
            call = step_attempts.Failure(step, task.attempt, add_seconds(now, -2), now, json.dumps(reason))
            self.engine.database.write(
                lambda tx: step_attempts.record_failure(tx, task.task_id, task.run_id, call)
            )
            reason["step"] = step
        self.engine.fail_run(run_id=task.run_id, reason=reason, claim_token=task.claim_token)

    def say(self, task: ClaimedTask, done: int, total: int, note: str, *log: str) -> None:
        """Report progress, and log these lines."""
        progress = json.dumps(
            {"done": done, "total": total, "note": note, "at": self.engine.now().isoformat()}
        )
        lines = "".join(f"{self.clock.moment:%H:%M:%S} {line}\n" for line in log)
        self.engine.database.write(lambda tx: record_progress(tx, task.run_id, progress, lines))

    def wait(self, task: ClaimedTask, event: str, timeout: float | None) -> None:
        with suppress(WorkflowSuspended):
            self.engine.wait_for_event(
                run_id=task.run_id, task_id=task.task_id, step_name="approval", event_name=event,
                timeout_secs=timeout, claim_token=task.claim_token,
            )  # fmt: skip


_ORDER: Any = {"steps": ["reserve", "charge", "approval", "receipt"]}
_IMPORT: Any = {"queue": "imports", "steps": ["load", "parse", "store"], "max_attempts": 2}


def _play(night: _Night) -> None:
    engine = night.engine
    for place in range(5):
        night.at(f"02:{20 + 9 * place}:00")
        task = night.begin("send_receipt", f"web1:4711:{1 + place % 2}", params={"to": f"ann+{place}@shop"})
        night.step(task, "render", {"pages": 1 + place})
        night.step(task, "send", f"msg_{place}", took=2)
        night.complete(task, {"sent": True})

    night.at("02:58:00")
    quick = RetryStrategy(kind="fixed", base_seconds=30, jitter_factor=0)
    for place in range(3):
        task = night.begin("import_catalog", "batch:77:1", retry=quick, **_IMPORT)
        night.step(task, "load", {"rows": 7 + place}, took=3)
        night.step(task, "parse", ["ok"] * place, took=2)
        night.fail(task, "TimeoutError", "no answer from the warehouse", step="store")
        night.clock.advance(30)
        again = claim(engine, worker_id="batch:77:1", queue="imports")
        night.clock.advance(4)
        night.fail(again, "ValueError", f"row {7 + place} has no price", step="store")
    lost = night.begin("resize_image", "web1:4711:1", queue="media", max_attempts=1)
    night.fail(lost, "MemoryError", "photo of 412 MB")

    night.at("03:04:00")
    for order, amount, timeout in (("ord_17", 7200, 900.0), ("ord_18", 310, 482.0), ("ord_21", 95, None)):
        task = night.begin(
            "charge_order", "web1:4711:2", params={"order": order, "amount": amount},
            idempotency_key=f"charge:{order}", **_ORDER,
        )  # fmt: skip
        night.step(task, "reserve", {"shelf": "A4"})
        night.step(task, "charge", {"charge": f"ch_{order}"}, took=4)
        night.wait(task, f"approved:{order}", timeout)
    engine.emit_event(event_name="catalog.ready", payload={"rows": 3120})
    engine.emit_event(
        event_name="approved:ord_16",
        payload={"approved": True, "by": "ann"},
        actor="ann@desk",
        reason="she rang",
    )

    night.at("03:08:00")
    dropped = engine.spawn_task(name="remind", params={"to": "bob"})
    engine.cancel_task(dropped.task_id, actor="ann@desk (ssh from 10.0.0.7)", reason="paid meanwhile")
    slow = RetryStrategy(kind="exponential", base_seconds=300, jitter_factor=0)
    task = night.begin("sync_crm", "web2:90:1", retry=slow, max_attempts=6)
    night.fail(task, "ConnectionError", "the CRM does not answer")
    engine.spawn_task(name="remind", params={"to": "cy"}, available_after=timedelta(hours=6))
    task = night.begin("nightly_report", "web1:4711:1", steps=["collect", "rest", "print"])
    night.step(task, "collect", {"orders": 41}, took=6)
    with suppress(WorkflowSuspended):
        engine.sleep(
            run_id=task.run_id,
            task_id=task.task_id,
            step_name="rest",
            seconds=1800,
            claim_token=task.claim_token,
        )
    task = night.begin("from_next_release", "web1:4711:1")
    engine.defer_run(run_id=task.run_id, claim_token=task.claim_token)
    engine.wake_task(task.task_id, actor="ann@desk", reason="deployed")
    again = claim(engine, worker_id="web1:4711:1")
    engine.defer_run(run_id=again.run_id, claim_token=again.claim_token)
    for place in range(9):
        night.at(f"03:{8 + place // 3:02}:{20 + place % 3 * 15}")
        task = night.begin("send_receipt", "web1:4711:2", params={"to": f"eve+{place}@shop"}, queue="mail")
        night.step(task, "render", {"pages": 1})
        night.step(task, "send", f"msg_{place}", took=2)
        night.complete(task, {"sent": True})

    night.at("03:11:20")
    task = night.begin("resize_image", "web2:90:1", lease=33, queue="media", max_reclaims=0)
    night.step(task, "fetch", {"bytes": 5_242_880})
    night.begin("resize_image", "web2:90:2", lease=57, queue="media")
    task = night.begin("import_catalog", "batch:77:2", lease=900, **_IMPORT)
    night.step(task, "load", {"rows": 512}, took=12)
    engine.extend_claim(run_id=task.run_id, by_secs=1200, claim_token=task.claim_token, actor="ann@desk")
    night.say(task, 210, 512, "parsing", "INFO 512 rows loaded", "WARNING row 204 has no price: skipped")

    night.at("03:11:48")
    for place in range(2):
        engine.spawn_task(
            name="send_receipt", params={"to": f"dee+{place}@shop"}, priority=place, queue="mail"
        )
    engine.set_state(namespace="feeds.crm", key="cursor", value={"page": 12, "since": "2026-03-01"})
    engine.set_state(namespace="feeds.shop", key="cursor", value=48213)
    engine.set_state(namespace="feeds.shop", key="token", value={"api_key": "sk-not-to-be-seen"})
    engine.set_state(
        namespace="limits", key="photo", value={"bytes": 300_000_000}, actor="ann@desk", reason="too slow"
    )
    engine.set_state(namespace="templates", key="approved", value={"approved": True, "by": ""})


def _ask(night: _Night) -> None:
    night.at("03:11:50")
    details = {"order": "ord_21", "paid": 95, "api_key": "sk-not-to-be-seen"}
    task = night.begin("refund_order", "web1:4711:1", queue="people")
    ask(night.engine, task, "Refund order ord_21?", {"type": "boolean"}, 3600, details=details, to="ann")
    form = {
        "type": "object",
        "properties": {"hotel": {"type": "string"}, "nights": {"type": "integer", "default": 2}},
        "required": ["hotel"],
    }
    ask(night.engine, night.begin("book_trip", "web1:4711:1", queue="people"), "Which hotel?", form)


def _hold_up(night: _Night) -> None:
    """A task that waits for the only slot of its queue, and a pool that has registered its tasks."""
    night.at("03:11:50")
    night.engine.limit_queue("imports", 1)
    night.engine.spawn_task(name="import_prices", params={"file": "prices.csv"}, queue="imports")
    form = {
        "type": "object",
        "properties": {"file": {"type": "string"}, "batch": {"type": "integer", "default": 500}},
        "required": ["file"],
    }
    definition = {"queue": "imports", "priority": 0, "about": "Import a list of prices.", "form": form}
    pool = pool_registry.PoolFacts(
        pool_id=ids.new_id(), host="batch", pid=77, version="2.0.0", lock_number=None, file=None,
        workers='["batch:77:1", "batch:77:2"]', concurrency=None, queues='["imports"]',
        tasks='{"import_catalog": false, "import_prices": false}', schedules="[]",
        definitions=json.dumps({"import_prices": definition}), started_at="2026-03-02T02:12:00.000000+00:00",
    )  # fmt: skip
    night.engine.database.write(lambda tx: pool_registry.register(tx, pool))


def _ask_before_undo(night: _Night, path: Path) -> None:
    """A task that has met a bug after its charge, and asks whether to undo that."""
    night.at("03:11:50")
    app = Dura(path, attempts=1)
    app.use(night.engine)

    @app.task(ask_before_undo=True, queue="people")
    def pay_order(ctx: Context) -> None:
        ctx.step("charge", str, "ch_21")
        ctx.on_failure("refund", str, "re_21")
        raise NameError("name 'numbr' is not defined")

    # The screens show where it has failed.
    function = pay_order.definition.fn
    function.__code__ = function.__code__.replace(co_filename="/srv/shop/shop.py", co_firstlineno=60)
    pay_order.spawn()
    task = claim(night.engine, worker_id="web1:4711:1", queue="people")
    process_task(night.engine, handlers=app.handlers(), task=task)


def make_company(path: Path) -> None:
    """Make the store with long names."""
    clock = ManualClock()
    clock.moment = NOW - timedelta(minutes=2)
    with _same_every_time(clock):
        engine = DurableEngine(path, clock=clock, synchronous="NORMAL")
        fill_company(engine, clock)
        engine.close()


def make(
    path: Path,
    *,
    asks: bool = False,
    schedules: bool = False,
    stalls: bool = False,
    holds: bool = False,
    chats: bool = False,
    retries: bool = False,
    recorded: bool = False,
    undoes: bool = False,
) -> None:
    """Make the store; one in which tasks ask people, chat, are retried, stalled or held up, or that has schedules or a history, only for the pictures of that."""
    clock = ManualClock()
    clock.moment = NOW - timedelta(hours=1)
    with _same_every_time(clock):
        engine = DurableEngine(path, clock=clock, synchronous="NORMAL")
        _play(night := _Night(engine, clock))
        if asks:
            _ask(night)
        if holds:
            _hold_up(night)
        if chats:
            clock.moment = NOW - timedelta(seconds=40)
            chatted(engine, clock.advance)
        if retries:
            clock.moment = NOW - timedelta(seconds=50)
            ids._last = 0  # Ids hold their time, and the clock has gone back.
            retried(engine, clock)
        if schedules:
            scheduled(engine)
            engine.run_schedule("nightly")
        if stalls:
            clock.moment = NOW - timedelta(seconds=11)
            stalled.abandoned(engine, clock.advance)
            stalled.throttled(engine)
        if undoes:
            _ask_before_undo(night, path)
        clock.moment = NOW
        if recorded:
            bad_deploys(engine, "send_receipt")
        assert engine.check() == ()
        engine.close()
