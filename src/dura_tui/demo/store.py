"""Creates the demo store in a temporary folder, with history, workers and load, and removes it afterwards."""

from __future__ import annotations

import atexit
import logging
import subprocess
import threading
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from datetime import timedelta
from logging.handlers import RotatingFileHandler
from pathlib import Path
from random import Random
from tempfile import mkdtemp
from types import TracebackType
from typing import Final, Self

from dura import DurableEngine, EngineError
from dura.base.system.user_files import remove_folder
from dura_tui.demo import back_office, figures, history, second_server, shop, warehouse, week
from dura_tui.demo.feeder import Feeder
from dura_tui.demo.shop import DemoClosedError, app, world

logger = logging.getLogger("dura.demo")

_WORKERS: Final = 6
_TICK_SECONDS: Final = 0.25
_GRACE_SECONDS: Final = 5.0
_RETENTION: Final = timedelta(minutes=30)
_LOG_BYTES: Final = 500_000
_SEED: Final = 2026

_PHOTOS: Final = 30
"""Number of photo tasks per batch: enough that some are left when the second worker process has started."""


class DemoStore:
    """A context manager for a live demo store in a temporary folder.

    Only one can be open at a time. It is also closed when the process exits.
    """

    def __init__(
        self,
        progress: Callable[[float], object] = lambda _: None,
        ready: Callable[[str], object] = lambda _: None,
    ) -> None:
        """Store the callbacks; nothing is created before `start`.

        Args:
            progress: Is called with the fraction of the history that has been simulated.
            ready: Is called with the store's path once the workers run. Only the past week's statistics are
                written after that.
        """
        self._progress, self._ready = progress, ready
        self.path = ""
        """The store's file; empty while there is none."""
        self._undo = ExitStack()
        self._stop = threading.Event()
        self._lock = threading.RLock()
        self._second: subprocess.Popen[bytes] | None = None
        self._back_office: threading.Thread | None = None

    def __enter__(self) -> Self:
        self.start()
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.close()

    def start(self) -> None:
        """Create the store with a week of statistics and some minutes of tasks, and start workers and load.

        Raises:
            OSError, StoreError: The folder or the file cannot be created. Nothing is left behind.
        """
        with self._lock:
            try:
                self._start()
            except BaseException:
                self.close()
                raise

    def close(self) -> None:
        """Stop everything, within some seconds, and remove the folder. Nothing happens if there is none."""
        with self._lock:
            self._stop.set()
            self._undo.close()
            self.path = ""
            atexit.unregister(self.close)

    def _start(self) -> None:
        self._stop.clear()
        atexit.register(self.close)
        folder = Path(mkdtemp(prefix="dura-demo-"))
        self._undo.callback(remove_folder, folder)
        self.path = str(folder / "shop.db")
        self._undo.enter_context(_logging_to(folder / "shop.log"))
        clock = history.CatchingUpClock(history.LENGTH)
        engine = DurableEngine(self.path, clock=clock, synchronous="NORMAL")
        app.use(engine)
        self._undo.callback(engine.close)
        past_began = engine.now()
        week.add_deploys(engine, past_began, Random(_SEED))
        figures.store_settings(engine)
        world.dice = Random(_SEED)
        feeder = Feeder(Random(_SEED))
        history.play(
            clock,
            feeder,
            lambda: self._undo.enter_context(warehouse.jammed(feeder)),
            self._progress,
            speed=_WORKERS,
        )
        world.work = self._wait
        self._undo.enter_context(app.workers(_WORKERS))
        # The thread is a daemon, because the interpreter joins all other threads before it runs the `atexit`
        # handler that would stop this one.
        feeding = threading.Thread(target=self._feed, args=(feeder,), name="dura-demo-feeder", daemon=True)
        self._undo.callback(self._end_second_server)
        self._undo.callback(self._wait_for_back_office)
        feeding.start()
        self._undo.callback(feeding.join, _GRACE_SECONDS)
        self._ready(self.path)
        week.add_series(engine, past_began, Random(_SEED))

    def _wait(self, seconds: float) -> None:
        if self._stop.wait(seconds):
            raise DemoClosedError("the demo was closed")

    def _feed(self, feeder: Feeder) -> None:
        feeder.every(180, lambda: self._lose_a_server(feeder))
        feeder.every(110, self._export_slowly)
        feeder.every(60, lambda: app.engine.cleanup(_RETENTION))
        dice = Random(_SEED)
        feeder.every(3, lambda: figures.count_visitors(app.engine, dice))
        feeder.hurry()
        while not self._stop.wait(_TICK_SECONDS):
            try:
                feeder.tick(self._stop.is_set)
            except (EngineError, OSError):
                logger.exception("the feeder met an error and goes on")

    def _export_slowly(self) -> None:
        self._back_office = back_office.start()

    def _wait_for_back_office(self) -> None:
        if self._back_office is not None:
            self._back_office.join(_GRACE_SECONDS)

    def _lose_a_server(self, feeder: Feeder) -> None:
        """Spawn a batch of photo tasks, and start a second worker process that crashes during one of them."""
        self._end_second_server()
        feeder.photos(_PHOTOS)
        if not self._stop.is_set():
            self._second = second_server.start(self.path)

    def _end_second_server(self) -> None:
        if self._second is not None:
            self._second.kill()
            self._second.wait()


class _QuietFile(RotatingFileHandler):
    """A log handler that does not print its own errors, because they would garble the monitor's screen."""

    def handleError(self, record: logging.LogRecord) -> None:  # noqa: N802 - the library's name
        """Drop the record; its file cannot be written, for example because somebody removed the folder."""


@contextmanager
def _logging_to(file: Path) -> Iterator[None]:
    """Send all log messages to a file of bounded size, and none to the terminal."""
    handler = _QuietFile(file, maxBytes=_LOG_BYTES, backupCount=1, encoding="utf-8")
    handler.setFormatter(logging.Formatter("%(asctime)s %(levelname)s %(threadName)s %(message)s"))
    root = logging.getLogger()
    root.addHandler(handler)
    shop.logger.setLevel(logging.INFO)
    try:
        yield
    finally:
        root.removeHandler(handler)
        handler.close()
