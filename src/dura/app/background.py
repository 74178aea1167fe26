"""Work that a pool of an application does on a thread of its own."""

from __future__ import annotations

import threading
from collections.abc import Callable
from contextlib import suppress
from typing import Final

from dura.engine import DurableEngine
from dura.errors import EngineError, StoreBusy
from dura.log import logger_of

logger = logger_of("dura.app")

_RETRY_SECONDS: Final = 1.0

_END_SECONDS: Final = 2.0


def repeat_beside(
    pool: Callable[[], None], engine: DurableEngine, name: str, turn: Callable[[Callable[[], bool]], float]
) -> None:
    """Run a pool, and until it ends, call `turn` again and again on the thread `dura-NAME`.

    `turn` is given a function that says whether the pool has ended, and returns the seconds until its next call.
    """
    stop = threading.Event()

    def work() -> None:
        logged = None
        while not stop.is_set():
            seconds = _RETRY_SECONDS
            try:
                with suppress(StoreBusy), engine.database.reconnecting_until(stop.is_set):
                    seconds, logged = turn(stop.is_set), None
            except EngineError as error:
                if logged != (logged := str(error)) and not stop.is_set():
                    logger.warning("the %s cannot use the store, and will try again: %s", name, error)
            stop.wait(seconds)

    def work_and_close() -> None:
        try:
            work()
        finally:
            engine.close()

    thread = threading.Thread(target=work_and_close, name=f"dura-{name}", daemon=True)
    try:
        thread.start()
        pool()
    finally:
        stop.set()
        if thread.is_alive():
            thread.join(_END_SECONDS)
