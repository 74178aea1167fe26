"""Waits until an app has nothing left to do, however busy the machine is.

Textual's own pilot waits until the process uses no processor time. On a busy machine, that is also true for a process that gets no
processor time, although half of its messages are unread. So the tests ask the event loop: the app is done when the loop has nothing to run,
no layout is due and nothing has to be drawn.

A key causes several layouts in a row, and Textual renders a frame after each. An app without a terminal renders them as one frame, when
it has settled, and leaves out the frames on the way to what a test is about. The tests on terminals render every frame.
"""

import asyncio
import os
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from time import monotonic
from typing import Any, Final
from weakref import WeakSet

import textual.app
import textual.pilot
import textual.timer
from textual._context import active_app
from textual.app import App
from textual.pilot import Pilot
from textual.screen import Screen

LONGEST: Final = float(os.environ.get("DURA_TEST_PATIENCE", "60"))
"""Seconds after which something that was waited for is taken to hang: a bound, not a measure."""

_render: Final = Screen._compositor_refresh
_unrendered: Final[WeakSet[Screen[Any]]] = WeakSet()
_skips_frames = False


@contextmanager
def skipping_frames() -> Iterator[None]:
    """Lay the screen out as usual inside the block, but leave its rendering to the first frame after the block."""
    global _skips_frames
    before, _skips_frames = _skips_frames, True
    try:
        yield
    finally:
        _skips_frames = before


async def settled(app: App[Any]) -> None:
    """Wait until the app has handled every message, is laid out for its size, and is drawn."""
    loop = asyncio.get_running_loop()
    deadline = monotonic() + LONGEST
    while True:
        await asyncio.sleep(0)
        assert monotonic() < deadline, "the app finds no rest"
        if loop._ready:  # type: ignore[attr-defined]  # what could run now; we are not in it while we run
            continue
        if app._resize_timer is not None:
            await asyncio.sleep(0.002)
        elif not _drew(app):
            return


def _drew(app: App[Any]) -> bool:
    """Draw what Textual would draw with its next frame; whether there was anything."""
    if not app.is_running or app._batch_count or not app.screen_stack:
        return False
    due = [screen for screen in (*app._background_screens, app.screen) if _is_due(screen)]
    for screen in due:
        screen._on_timer_update()
    if not due and not _skips_frames and app.screen in _unrendered:
        _unrendered.remove(app.screen)
        _render(app.screen)
        return True
    return bool(due)


def _render_when_settled(screen: Screen[Any]) -> None:
    if screen.app.is_headless and screen is screen.app.screen:
        _unrendered.add(screen)
        screen._dirty_widgets.clear()  # The compositor keeps their regions.
    else:
        _render(screen)


def _is_due(screen: Screen[Any]) -> bool:
    return bool(
        screen._layout_required
        or screen._scroll_required
        # Below a dialog, Textual sets this again with each frame.
        or (screen._repaint_required and screen is screen.app.screen)
        or screen._recompose_required
        or screen._dirty_widgets
        or screen._callbacks
    )


async def _active_app_settled(*_: object) -> bool:
    await settled(active_app.get())
    return True


# What a pilot waits for before and after each key, click and change of size.
for module in (textual.app, textual.pilot):
    module.wait_for_idle = _active_app_settled  # type: ignore[attr-defined]
if sys.platform == "win32":
    # There a timer sleeps and is stopped on other threads, so the loop would seem idle while a widget is being removed.
    textual.timer.sleep = asyncio.sleep
Screen._compositor_refresh = _render_when_settled
Pilot._wait_for_screen = _active_app_settled  # type: ignore[method-assign, assignment]
