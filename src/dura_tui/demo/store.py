"""Creates the demo store in a temporary folder, with history, workers and load, and removes it afterwards.

For the history, one thread acts as the pool, with a clock that starts in the past. Simulated work advances that
clock instead of waiting, until it reaches the present. The real pool then continues the unfinished tasks.

Run as a program, this module is the demo's second server, which exits in the middle of a step.
"""

import atexit
import logging
import os
import socket
import subprocess
import sys
import threading
import time
from collections import deque
from collections.abc import Callable, Iterator, Mapping
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from datetime import datetime, timedelta
from functools import partial
from itertools import count, cycle
from logging.handlers import RotatingFileHandler
from pathlib import Path
from random import Random
from tempfile import mkdtemp
from types import TracebackType
from typing import Final, Self

from dura import DurableEngine, EngineError, Handle, process_task, run_workers
from dura.app.scheduler import Scheduler
from dura.base.clock import system_clock
from dura.base.system.files.user_files import remove_folder
from dura.workers.background.periodic_jobs import Recorder
from dura.workers.background.progress_and_log_buffer import start_storing, stop_storing
from dura.workers.run_handler import Handler
from dura.workers.worker import default_worker_id
from dura_tui.demo import shop
from dura_tui.demo.history import add_deploys, add_series
from dura_tui.demo.shop import (
    DemoClosedError,
    Order,
    app,
    assistant,
    count_visitors,
    start_back_office,
    store_settings,
    world,
)

_PRODUCTS: Final = ("kettle", "lamp", "notebook", "chair", "desk", "headphones", "bicycle bell", "tent")

_OPEN: Final = 3
"""Number of unpaid orders, and of abandoned baskets, above which the oldest one is paid."""

_QUESTIONS: Final = 5
"""Maximum number of open questions. No task that asks another one is spawned while so many are open."""


@dataclass(slots=True)
class _Chore:
    """A periodic job of the load generator, with its interval and its next due time."""

    every_seconds: float
    do: Callable[[], object]
    due: datetime


class Feeder:
    """Spawns the demo's tasks, about one every three seconds by the engine's clock, which may be simulated."""

    def __init__(self, dice: Random) -> None:
        """Register the periodic jobs that spawn the tasks. All of them are due at once."""
        self._dice = dice
        self._number = 1000
        self._unpaid: deque[str] = deque()
        self._baskets: deque[Handle[str]] = deque()
        self._chores: list[_Chore] = []
        self._questions: Iterator[Callable[[], object]] = cycle(
            (
                lambda: self._order(amount=dice.randint(shop.LARGE, 9_000)),
                lambda: shop.restock.spawn(self._product()),
                lambda: shop.plan_delivery.spawn(self._next("ord")),
            )
        )
        self.every(12, self._order)
        self.every(60, lambda: self._order(by_transfer=True))
        self.every(15, lambda: shop.sync_crm.spawn(self._someone()))
        self.every(900, lambda: shop.sync_crm.spawn(shop.WITHOUT_EMAIL))
        self.every(240, lambda: shop.import_catalog.spawn(dice.choice(shop.SUPPLIERS)))
        self.every(20, self._question)
        self.every(180, lambda: shop.nightly_report.spawn(f"2026-02-{dice.randint(1, 28):02}"))
        self.every(720, lambda: shop.take_stock.spawn("ABC"))
        self.every(45, self._basket)
        self.every(360, self._reviews)
        self.every(14, lambda: shop.rebuild_search.spawn("en", self._product()))
        # No worker has a handler for this task, so that the demo shows a deferred task.
        app.engine.spawn_task(name="send_sms", queue="orders", params={"to": "+49 30 901820"})

    def every(self, seconds: float, do: Callable[[], object]) -> None:
        """Add a periodic job, which is due now and then about every `seconds` seconds."""
        self._chores.append(_Chore(every_seconds=seconds, do=do, due=app.engine.now()))

    def hurry(self) -> None:
        """Make every periodic job due now, so that the demo shows every kind of task from the start."""
        for chore in self._chores:
            chore.due = app.engine.now()

    def tick(self, is_stopped: Callable[[], bool] = lambda: False) -> None:
        """Run the periodic jobs that are due. After a gap, such as a suspended laptop, each runs only once."""
        now = app.engine.now()
        for chore in self._chores:
            if chore.due <= now and not is_stopped():
                chore.due = now + timedelta(seconds=chore.every_seconds * self._dice.uniform(0.8, 1.2))
                chore.do()

    def chats(self) -> None:
        """Start two conversations with the assistant. In one of them, the customer asks for a refund."""
        for messages in (("The lamp of ord_1012 is broken.",), ("Hello!", "Where is ord_1007?")):
            chat = assistant.spawn(self._someone())
            for message in messages:
                app.engine.send_message(task_id=chat.task_id, message=message)

    def large_order(self) -> str:
        """Spawn the order whose page shows the most, and return the id of its task."""
        order = Order(number=self._next("ord"), customer=self._someone(), amount=2_791, items=list(_PRODUCTS))
        return shop.fulfil_order.options(key=order.number).spawn(order).task_id

    def invoices(self, count: int) -> None:
        """Spawn `count` tasks that send an invoice."""
        for _ in range(count):
            shop.send_invoice.spawn(self._next("ord"), self._dice.randint(8, 900))

    def labels(self, count: int) -> None:
        """Spawn `count` tasks that print a label."""
        for _ in range(count):
            shop.print_label.spawn(self._next("ord"))

    def newsletter(self) -> None:
        """Pause the queue `mail`, and spawn newsletter tasks that wait in it. Do nothing if it is already paused."""
        if app.engine.pause_queue("mail", actor="mia@office", reason="the newsletter has a typo"):
            for _ in range(24):
                shop.send_newsletter.spawn("spring", f"{self._someone()}@mail.example")

    def photos(self, count: int) -> None:
        """Spawn `count` tasks that resize a product's photos."""
        product = self._product().replace(" ", "-")
        for number in range(count):
            shop.resize_photo.spawn(f"{product}-{number}.jpg")

    def _order(self, *, amount: int | None = None, by_transfer: bool = False) -> None:
        order = Order(
            number=self._next("ord"),
            customer=self._someone(),
            amount=amount or self._dice.randint(8, shop.LARGE - 1),
            items=[self._product() for _ in range(self._dice.randint(1, 4))],
            by_transfer=by_transfer,
        )
        shop.charge_order.options(key=order.number).spawn(order)
        if by_transfer:
            self._unpaid.append(order.number)
            if len(self._unpaid) > _OPEN:
                app.emit(f"paid:{self._unpaid.popleft()}", {"bank": "Harbour Bank"})

    def _question(self) -> None:
        """Spawn a task that asks a question, unless enough questions are open already."""
        if len(app.engine.open_questions()) < _QUESTIONS:
            next(self._questions)()

    def _basket(self) -> None:
        """Spawn a delayed reminder for a basket, and cancel the oldest reminder as if its basket had been paid."""
        delay = self._dice.uniform(90, 300)
        self._baskets.append(shop.remind_basket.options(delay=delay).spawn(self._someone()))
        if len(self._baskets) > _OPEN:
            self._baskets.popleft().cancel()

    def _reviews(self) -> None:
        """Spawn more review imports than their rate limit allows at once, so that some must wait."""
        for page in range(1, 16):
            shop.import_reviews.options(meta={"started_by": "mia@office"}).spawn(page)

    def _next(self, kind: str) -> str:
        self._number += 1
        return f"{kind}_{self._number}"

    def _someone(self) -> str:
        return f"cus_{1010 + self._dice.randrange(40)}"

    def _product(self) -> str:
        return self._dice.choice(_PRODUCTS)


HISTORY_LENGTH: Final = timedelta(minutes=10)
"""The length of the simulated history."""

_IDLE_SECONDS: Final = 3
"""Seconds by which the simulated clock advances when no task is due."""

_ANSWER_EVERY: Final = timedelta(seconds=150)
"""The interval at which a question is answered in the simulated history. Later ones are left to the user."""

_ANSWERS: Final = {"approval": True, "supplier": "Nordlicht", "delivery": {"day": "Monday"}}
"""The simulated answers, by the name of the step that asks."""

_TROUBLE: Final = timedelta(minutes=2)
"""How long before the present the simulated outage of the tax office begins, and `mail` is paused."""

_JAM: Final = timedelta(minutes=7)
"""How long before the present the printer stopped answering."""

_RELEASE: Final = timedelta(seconds=24)
"""How long before the present the large order is released. Its receipt has failed a few times since."""

_INVOICES: Final = 20
_LABELS: Final = 14


@dataclass(eq=False)
class CatchingUpClock:
    """A clock that runs behind the system clock by a delay, which `advance` reduces until it is zero."""

    behind: timedelta

    def __call__(self) -> datetime:
        return system_clock() - self.behind

    def advance(self, seconds: float) -> None:
        """Move the clock forward by `seconds`, but never past the present."""
        self.behind = max(self.behind - timedelta(seconds=seconds), timedelta(0))


def play(
    clock: CatchingUpClock,
    feeder: Feeder,
    jam_printer: Callable[[], None],
    progress: Callable[[float], object],
    *,
    speed: float,
) -> None:
    """Run the demo's tasks on the simulated clock until that clock reaches the present.

    Simulated work takes its duration divided by `speed`, as if that many workers shared it.
    """
    scheduler, recorder, handlers = (
        Scheduler(app.engine, app.name, app.schedules),
        Recorder(app.engine),
        app.handlers(),
    )

    def play_until(behind: timedelta) -> None:
        answers_at = schedules_at = clock()
        while clock.behind > behind:
            progress(1 - clock.behind / HISTORY_LENGTH)
            recorder.turn()
            feeder.tick()
            if clock() >= schedules_at:
                schedules_at = clock() + timedelta(seconds=scheduler.spawn_due() or 0)
            if clock() >= answers_at:
                answers_at = clock() + _ANSWER_EVERY
                _answer()
            while clock.behind > behind and _work(handlers):
                recorder.turn()
            clock.advance(_IDLE_SECONDS)

    world.work = lambda seconds: clock.advance(seconds / speed)
    feeder.labels(_LABELS)
    play_until(_JAM)
    jam_printer()
    feeder.labels(_LABELS)
    order_id = feeder.large_order()
    play_until(_TROUBLE)
    world.tax_office_answers = False
    feeder.invoices(_INVOICES)
    feeder.every(300, feeder.newsletter)
    feeder.chats()
    play_until(_RELEASE)
    app.engine.answer_question(task_id=order_id, answer=True, actor="mia@office", reason="known customer")
    play_until(timedelta(0))
    world.tax_office_answers = True


def _answer() -> None:
    """Answer the question that has waited longest."""
    for question in [each for each in app.engine.open_questions() if each.step in _ANSWERS][:1]:
        app.answer(question.task_id, _ANSWERS[question.step], question=question, by="mia@office")


def _work(handlers: Mapping[str, Handler]) -> bool:
    """Claim one task and run it, or defer it if it has no handler. Return whether a task was due."""
    engine = app.engine
    task = engine.claim_task(worker_id=default_worker_id("history"))
    if task is None:
        return False
    if task.name in handlers:
        process_task(engine, handlers=handlers, task=task)
    else:
        engine.defer_run(run_id=task.run_id, claim_token=task.claim_token)
    return True


_JAM_LEASE_SECONDS: Final = 86_400.0
"""A lease of one day, because the simulated clock runs faster than a pool renews its leases."""

_JAM_PATIENCE_SECONDS: Final = 5.0


@contextmanager
def jammed(feeder: Feeder) -> Iterator[None]:
    """During the block, keep a pool of one worker hanging in the step that prints a label."""
    ours, printers = socket.socketpair()
    stop, world.jammed_printer = threading.Event(), ours
    work = partial(
        run_workers,
        app.engine,
        handlers=app.handlers(),
        worker_count=1,
        queues=["labels"],
        claim_timeout_secs=_JAM_LEASE_SECONDS,
        handle_signals=False,
        stop_event=stop,
    )
    pool = threading.Thread(target=work, name="dura-demo-warehouse", daemon=True)
    with ours, printers:
        feeder.labels(1)
        pool.start()
        try:
            deadline = time.monotonic() + _JAM_PATIENCE_SECONDS
            while world.jammed_printer is not None and time.monotonic() < deadline:
                time.sleep(0.002)
            # If the pool has not taken the socket in time, remove it, or the thread that simulates the
            # history would hang on it.
            world.jammed_printer = None
            yield
        finally:
            stop.set()
            printers.shutdown(socket.SHUT_RDWR)
            pool.join(_JAM_PATIENCE_SECONDS)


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
        clock = CatchingUpClock(HISTORY_LENGTH)
        engine = DurableEngine(self.path, clock=clock, synchronous="NORMAL")
        app.use(engine)
        self._undo.callback(engine.close)
        past_began = engine.now()
        add_deploys(engine, past_began, Random(_SEED))
        store_settings(engine)
        world.dice = Random(_SEED)
        feeder = Feeder(Random(_SEED))
        play(
            clock,
            feeder,
            lambda: self._undo.enter_context(jammed(feeder)),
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
        add_series(engine, past_began, Random(_SEED))

    def _wait(self, seconds: float) -> None:
        if self._stop.wait(seconds):
            raise DemoClosedError("the demo was closed")

    def _feed(self, feeder: Feeder) -> None:
        feeder.every(180, lambda: self._lose_a_server(feeder))
        feeder.every(110, self._export_slowly)
        feeder.every(60, lambda: app.engine.cleanup(_RETENTION))
        dice = Random(_SEED)
        feeder.every(3, lambda: count_visitors(app.engine, dice))
        feeder.hurry()
        while not self._stop.wait(_TICK_SECONDS):
            try:
                feeder.tick(self._stop.is_set)
            except EngineError, OSError:
                logger.exception("the feeder hit an error, and continues")

    def _export_slowly(self) -> None:
        self._back_office = start_back_office()

    def _wait_for_back_office(self) -> None:
        if self._back_office is not None:
            self._back_office.join(_GRACE_SECONDS)

    def _lose_a_server(self, feeder: Feeder) -> None:
        """Spawn a batch of photo tasks, and start a second worker process that crashes during one of them."""
        self._end_second_server()
        feeder.photos(_PHOTOS)
        if not self._stop.is_set():
            self._second = start_second_server(self.path)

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
    shop.logger.addFilter(_with_simulated_time)
    start_storing(handler)  # The tasks of the history run in no pool that would store their lines.
    try:
        yield
    finally:
        stop_storing(handler)
        shop.logger.removeFilter(_with_simulated_time)
        root.removeHandler(handler)
        handler.close()


def _with_simulated_time(record: logging.LogRecord) -> bool:
    """Give a log record the time of the demo's clock, so that a task's log agrees with its steps."""
    record.created = app.engine.now().timestamp()
    return True


_FATAL_STEP = 2
"""The second server dies in the step with this number."""

_MAX_LIFETIME_SECONDS = 30.0
"""Seconds after which the second server exits if it has not had enough work to reach its crash."""


def start_second_server(path: str) -> subprocess.Popen[bytes]:
    """Start the worker process that will crash, on the store at `path`."""
    return subprocess.Popen(
        [sys.executable, "-m", "dura_tui.demo.store", path],
        stdin=subprocess.DEVNULL,
        stdout=subprocess.DEVNULL,
        stderr=subprocess.DEVNULL,
        start_new_session=True,
    )


def _run_second_server(path: str) -> None:
    """Run one worker for the queue `photos`, and exit abruptly in the middle of its second step."""
    steps = count(1)

    def work(seconds: float) -> None:
        time.sleep(seconds)
        if next(steps) == _FATAL_STEP:
            os._exit(1)

    world.work = work
    app.use(DurableEngine(path, synchronous="NORMAL", create=False, upgrade=False))
    with app.workers(1, queues=["photos"]):
        time.sleep(_MAX_LIFETIME_SECONDS)


if __name__ == "__main__":
    _run_second_server(sys.argv[1])
