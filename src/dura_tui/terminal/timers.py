"""A timer that fires once, even on a busy machine."""

from __future__ import annotations

import asyncio
from collections.abc import Callable

from textual.message_pump import MessagePump
from textual.timer import Timer


def call_after(node: MessagePump, seconds: float, callback: Callable[[], object]) -> Timer:
    """Have a widget or an app call `callback` once after a delay, unless the returned timer is stopped first.

    Use this instead of Textual's `set_timer`. That timer never fires if the process is held up for longer than
    the delay just as the timer starts. A repeating timer only skips that turn.
    """

    async def fire() -> None:
        node.call_next(callback)
        timer.stop()
        await asyncio.sleep(0)  # The timer's task is cancelled here, before it can begin another wait.

    timer = node.set_interval(seconds, fire)
    return timer
