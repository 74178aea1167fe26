"""Helpers for the monitor's tests: the real app on a real file, its screen as text, and a store with one task of each kind."""

import asyncio
import json
import re
import threading
import time
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass, replace
from datetime import timedelta
from pathlib import Path
from typing import Any

from textual.pilot import Pilot
from textual.widgets import Input

from dura import (
    ClaimedTask,
    Context,
    Dura,
    DurableEngine,
    RetryStrategy,
    Step,
    WorkflowSuspended,
    process_task,
)
from dura.base.reserved_names import ANSWER, WaitKind
from dura.base.store_address import is_server
from dura.records import Want
from dura.store.waits.waits import Wait, resolve_waits_or_park
from dura_tui import app as app_module
from dura_tui import background_reader
from dura_tui.actions import writer
from dura_tui.actions.registry import ACTIONS
from dura_tui.app import DuraApp
from dura_tui.background_reader import Feed
from dura_tui.dialogs.actions import preview
from dura_tui.settings.config import Settings
from dura_tui.settings.view_registry import ViewSpec
from dura_tui.terminal import typeahead
from dura_tui.views import panes
from dura_tui.views.view import View
from dura_tui.widgets import filter_line
from dura_tui.widgets.live_table import LiveTable
from support.stores.claims import claim
from support.stores.clocks import ManualClock
from support.stores.stores import Address, dump
from tui.support.settling import LONGEST, settled, skipping_frames
from tui.support.stylesheets import share_matches, share_parsed_rules

share_parsed_rules()
share_matches()

PAUSES = {name: getattr(typeahead, name) for name in ("_TEXT_SECONDS", "_PAUSE_SECONDS")}
# The tests press keys sooner after one another than people do, and mean each.
typeahead._TEXT_SECONDS = typeahead._PAUSE_SECONDS = 0.0  # type: ignore[misc]
preview._NOTICE_SECONDS = 0.0  # type: ignore[misc]
# A filter is applied by Enter alone, unless a test shortens the pause in typing.
filter_line._PAUSE_SECONDS = 3600.0  # type: ignore[misc]
# `press` waits until a task's page has followed the cursor.
panes._FOLLOW_SECONDS = 0.001  # type: ignore[misc]
# The app would make the garbage collector run ten times as often, for all later tests too.
app_module._YOUNG_OBJECTS = 100_000  # type: ignore[misc]
# However busy the machine is, an action gets the store, and a read ends before the monitor does.
writer.BUSY_TIMEOUT_MS = round(1000 * LONGEST)  # type: ignore[misc]
background_reader._STOP_SECONDS = LONGEST  # type: ignore[misc]

EVENT = "approved:ord_1"

Screen = Pilot[None]


@dataclass(frozen=True, slots=True)
class Shop:
    """The ids of a store's tasks, one in each state and for each cause of sleep that can be told apart."""

    pending: str
    running: str
    waiting: str
    backed_off: str
    delayed: str
    failed: str
    cancelled: str
    completed: str


_filled: tuple[bytes, Shop] | None = None
"""The file that `fill` has made of an empty store, and its tasks."""


def fail_in_step(engine: DurableEngine, path: Address, *, finished: str, failed: str) -> str:
    """A function named sync that finished one step and failed for good in the next. Returns its task's id."""
    app = Dura(path)
    app.use(engine)

    @app.task
    def sync(ctx: Context) -> None:
        ctx.step(finished, int, 1)
        ctx.step(Step(failed, attempts=1), int, "many")

    task_id = sync.spawn().task_id
    process_task(engine, handlers=app.handlers(), task=claim(engine))
    return task_id


def fill(engine: DurableEngine) -> Shop:
    """Make one task of each kind. The clock stands still meanwhile."""
    global _filled
    path = Path(engine.db_path)
    # A new store has one row: the version of its schema.
    if (
        is_server(engine.db_path)
        or engine.now() != ManualClock().moment
        or sum(map(len, dump(path).values())) > 1
    ):
        return _make_tasks(engine)
    engine.close()
    if _filled is None:
        shop = _make_tasks(engine)
        engine.close()
        _filled = path.read_bytes(), shop
    path.write_bytes(_filled[0])
    return _filled[1]


def _make_tasks(engine: DurableEngine) -> Shop:
    def started(name: str, lease: float = 60, **options: Any) -> tuple[str, str, int]:
        ref = engine.spawn_task(name=name, **{"params": {"order": name}, **options})
        task = claim(engine, worker_id="web1:4711:1", timeout_secs=lease)
        assert task.run_id == ref.run_id
        assert task.claim_token is not None
        return task.task_id, task.run_id, task.claim_token

    task_id, run_id, token = started("send_receipt")
    engine.complete_run(run_id=run_id, result={"sent": True}, claim_token=token)
    completed = task_id

    failed, run_id, token = started("import_catalog", max_attempts=1, steps=["load", "parse", "store"])
    for step in ("load", "parse"):
        engine.checkpoint(
            task_id=failed, step_name=step, fn=lambda: {"rows": 3}, owner_run_id=run_id, claim_token=token
        )
    engine.fail_run(
        run_id=run_id,
        reason={
            "type": "ValueError",
            "message": "row 7 has no price",
            "traceback": "File catalog.py, line 12\nValueError",
        },
        claim_token=token,
    )

    waiting, run_id, token = started(
        "charge_order", steps=["charge", "approval", "receipt"], idempotency_key="ord_1"
    )
    engine.checkpoint(
        task_id=waiting, step_name="charge", fn=lambda: "ch_1", owner_run_id=run_id, claim_token=token
    )
    with suppress(WorkflowSuspended):
        engine.wait_for_event(
            run_id=run_id,
            task_id=waiting,
            step_name="approval",
            event_name=EVENT,
            timeout_secs=600,
            claim_token=token,
        )

    backed_off, run_id, token = started(
        "sync_crm", retry=RetryStrategy(kind="fixed", base_seconds=90, jitter_factor=0)
    )
    engine.fail_run(run_id=run_id, reason={"type": "TimeoutError", "message": "no answer"}, claim_token=token)

    delayed = engine.spawn_task(name="remind", params=None, available_after=timedelta(seconds=300)).task_id
    cancelled = engine.spawn_task(name="remind", params=None).task_id
    engine.cancel_task(cancelled)
    running, _, _ = started("resize_image", steps=["a", "b"])
    pending = engine.spawn_task(name="send_receipt", params={"to": "ann"}).task_id
    engine.emit_event(event_name="catalog.ready", payload={"rows": 3})
    engine.set_state(namespace="feeds", key="cursor", value={"page": 12})
    return Shop(pending, running, waiting, backed_off, delayed, failed, cancelled, completed)


def ask(
    engine: DurableEngine,
    task: ClaimedTask,
    text: str,
    form: dict[str, Any],
    timeout: float | None = None,
    **more: Any,
) -> str:
    """Let a task ask a question, as `ctx.ask` does; the event of its answer."""
    question = json.dumps({"question": text, "details": None, "form": form, "to": None, **more})
    event = f"{ANSWER}{task.run_id}"
    wanted = Wait(
        run_id=task.run_id, token=task.claim_token, task_id=task.task_id, step="ask", event=event, timeout_seconds=timeout,
        lease_seconds=None, question=question, kind=WaitKind.ANSWER,
    )  # fmt: skip
    assert engine.database.write(lambda tx: resolve_waits_or_park(tx, [wanted])).parked
    return event


@asynccontextmanager
async def running(
    path: Address,
    clock: ManualClock,
    *,
    others: Sequence[Path] = (),
    size: tuple[int, int] = (80, 24),
    **options: Any,
) -> AsyncIterator[Screen]:
    """The app on a file, and perhaps on others, as soon as it shows it."""
    settings = replace(options.pop("settings", Settings()), refresh=0.2)
    app = DuraApp(str(path), *map(str, others), clock=clock, settings=settings, **options)
    async with app.run_test(size=size, notifications=True) as pilot:
        with skipping_frames():
            await until(pilot, lambda: not app.typing and (app.snapshot or app.trouble) and app.store.judged)
            await pilot.pause()
        _press_to_the_end(pilot)
        yield pilot


def _press_to_the_end(pilot: Screen) -> None:
    """Have `press` return when each key has done its work, and the screen shows what was read for it."""
    press = pilot.press

    async def pressed(*keys: str) -> None:
        with skipping_frames():
            for key in keys:
                await press(key)
                await caught_up(pilot)
        await settled(pilot.app)

    pilot.press = pressed  # type: ignore[method-assign]


_resting: set[Feed] = set()
"""The feeds that have nothing to read now."""

_wait = Feed._wait


def _rest(reads: Feed, shown: Want) -> None:
    _resting.add(reads)
    try:
        _wait(reads, shown)
    finally:
        _resting.remove(reads)


Feed._wait = _rest  # type: ignore[method-assign, assignment]


async def caught_up(pilot: Screen) -> None:
    """Wait until every key and action has done its work, and the screen shows what was read for it."""
    await until(pilot, lambda: not pilot.app.is_running or _is_idle(monitor(pilot)))


def _is_idle(app: DuraApp) -> bool:
    # What is wanted no more is told with the next second only.
    reads, acts = app.store.feed, {f"dura-tui-{name}" for name in (*ACTIONS, "plan")}
    reads.want(app._want())
    return (
        not app.typing
        and not app.main.panes.is_following
        and acts.isdisjoint(thread.name for thread in threading.enumerate())
        and reads in _resting
        and not reads._asked
        and (reads._read_want == reads._want or app.trouble is not None)
        # What these threads have sent comes last, so that nothing is missed.
        and not asyncio.get_running_loop()._ready  # type: ignore[attr-defined]
    )


async def until(pilot: Screen, condition: Callable[[], object]) -> None:
    """Wait for a fact about the app, not for a time; give up with what the screen shows."""
    deadline, pause = time.monotonic() + LONGEST, 0.002
    await settled(pilot.app)
    while not condition():
        assert time.monotonic() < deadline, f"did not come true in time:\n{text(pilot)}"
        await asyncio.sleep(pause)
        pause = min(1.5 * pause, 0.04)  # Most conditions render the whole screen.
        await settled(pilot.app)


async def says(pilot: Screen, *words: str) -> None:
    """Wait until the screen shows all of these words."""
    await until(pilot, lambda: all(word in text(pilot) for word in words))


async def gone(pilot: Screen, word: str) -> None:
    """Wait until the screen shows this no more."""
    await until(pilot, lambda: word not in text(pilot))


def monitor(pilot: Screen) -> DuraApp:
    """The app by its own type."""
    app = pilot.app
    assert isinstance(app, DuraApp)
    return app


def text(pilot: Screen) -> str:
    """What the screen shows, line by line."""
    return "\n".join(strip.text.rstrip() for strip in pilot.app.screen._compositor.render_strips())


def unbroken(pilot: Screen) -> str:
    """What the screen shows in one line, wherever a path has made a box break its own."""
    return " ".join(text(pilot).replace("│", " ").replace("┃", " ").split())


def in_dialog(pilot: Screen) -> str:
    """What the open dialog shows in one line, without the text of the view beside it."""
    left, top, right, bottom = pilot.app.screen.query_one(".box").content_region.corners
    strips = pilot.app.screen._compositor.render_strips()[top:bottom]
    return " ".join(" ".join(strip.crop(left, right).text for strip in strips).split())


def view(pilot: Screen) -> View:
    """The view that is shown, below any dialog."""
    return monitor(pilot).main.view


def table(pilot: Screen) -> LiveTable[Any]:
    """The table that the keys go to, or would if no dialog were open."""
    focused = monitor(pilot).main.focused
    return focused if isinstance(focused, LiveTable) else view(pilot).query_one(LiveTable)


async def go_to(pilot: Screen, number: str, key: str) -> None:
    """Show a view and put the cursor on the row with this key, or on that of this run."""
    with skipping_frames():
        await pilot.press(number)
        await until(pilot, lambda: key in (*table(pilot).keys, *runs_shown(pilot)))
        if key not in table(pilot).keys:
            key = table(pilot).keys[runs_shown(pilot).index(key)]
        table(pilot).move_to(key)
        await caught_up(pilot)
    assert table(pilot).key == key


def runs_shown(pilot: Screen) -> tuple[str | None, ...]:
    return tuple(getattr(row.record, "run_id", None) for row in table(pilot).rows.values())


def header(pilot: Screen) -> str:
    """The line of tabs."""
    return text(pilot).splitlines()[1] + "  "


def is_in_front(spec: ViewSpec, screen: str) -> bool:
    """Whether the text of a small screen has this view's first heading below the tabs."""
    heading = {"overview": "Problems", "state": "NAMESPACE", "queues": "Queues|QUEUE"}.get(
        spec.name, spec.label
    )
    return re.search(heading, "\n".join(screen.splitlines()[2:4]), re.IGNORECASE) is not None


def rows_shown(pilot: Screen) -> int:
    """How many records the view's table holds."""
    return len(view(pilot).query_one(LiveTable).records)


async def tick(pilot: Screen, clock: ManualClock, seconds: float) -> None:
    """Let time pass on the clock, and the screen notice."""
    clock.advance(seconds)
    monitor(pilot).tick()
    await caught_up(pilot)


async def type_over(pilot: Screen, value: str) -> None:
    """Put a text in place of what the focused input holds."""
    line = pilot.app.focused
    assert isinstance(line, Input)
    line.value = value
    await pilot.pause()


async def open_task(pilot: Screen, task_id: str) -> None:
    await go_to(pilot, "5", task_id)
    await pilot.press("enter")
    await says(pilot, "TOOK", "esc back")
