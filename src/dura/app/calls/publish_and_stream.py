"""Implements `ctx.publish` and `handle.stream`, through which others read a task's output while it runs."""

from collections.abc import AsyncIterator, Iterator
from concurrent.futures import Future
from contextlib import contextmanager
from datetime import timedelta
from functools import partial
from itertools import count
from time import monotonic
from typing import Any, Final
lazy import asyncio

from dura.app.definitions.task_definition import Application
from dura.app.execution.current_execution import run_in_context
from dura.base.argument_checks import check_integer, check_label, timeout_of
from dura.base.log import logger_of
from dura.base.runtime.lazy_dataclass import dataclass
from dura.base.runtime.threads import refuse_to_block
from dura.base.system.processes.signals import is_done
from dura.db.damaged_values import decoded_value
from dura.errors import (
    DamagedValue,
    EngineError,
    EventTimeout,
    InvalidValue,
    ItemsDropped,
    NotStorable,
    TransactionError,
    Unfit,
)
from dura.parsing.durations import Duration
from dura.store.queries.task_info import full_info
from dura.store.waits.streams import BETWEEN_STEPS, NewItem, read_page
from dura.values.codecs.builder import codec_of
from dura.values.codecs.codec import as_new
from dura.values.payloads import encode_payload, load_named
lazy from dura.app.client.run_off_loop import awaited, ending
lazy from dura.app.execution.execution import Execution

logger = logger_of("dura.app")

_HINT_SECONDS: Final = 5.0
"""Seconds that a publishing task may wait for a worker before a task that reads its stream logs a warning."""

_STARVED: Final = "starved stream"
"""The key in `Definition.warnings` that makes the warning about a publisher without a worker appear only once."""

MAX_ITEM_CHARS: Final = 100_000
"""Maximum size of a stream item, in characters of JSON."""


@dataclass(frozen=True, kw_only=True, slots=True)
class Item[T_co]:
    """A value that a task has published, or a reset. `handle.stream` yields these items.

    On a reset, a reader must drop the items that it has from the same `step` whose `number` is at least
    `since`. `withdraws` makes that test.

    Attributes:
        number: The item's position, which you can pass as `after`. Numbers rise, but may have gaps.
        step: The name of the step that published the item, or None if it was published outside of steps.
        value: The value that was published. In a reset, it is None.
        since: In a reset, the first number that is withdrawn. Otherwise it is None.
    """

    number: int
    step: str | None
    value: T_co
    since: int | None = None

    @property
    def reset(self) -> bool:
        """True if the item is a reset, which withdraws earlier items."""
        return self.since is not None

    def withdraws(self, item: Item[Any]) -> bool:
        """Return True if this item is a reset that withdraws `item`."""
        return self.since is not None and item.step == self.step and self.since <= item.number < self.number


def publish(run: Execution, value: Any, stream: str) -> None:
    """Implement `Context.publish`: queue an item for writing, unless an earlier run has published it."""
    attempt, ordinal = run.caller.step(), None
    check_label(stream, "stream")
    if run.database.in_transaction() and (
        run.supervision is None or (attempt is not None and attempt.step.is_transaction)
    ):
        why = (
            "publish was called inside a transaction, but a rollback would not remove the published item. "
            "Call publish after the transaction."
        )
        raise run.failures.misuse(TransactionError(why))
    if attempt is not None:
        if attempt.is_abandoned or attempt.has_returned:
            return
    elif run.definition.takes_context:
        ordinal = next(run.parts.setdefault(count, count(1)))
        if (
            ordinal <= (run.replay.history.published or 0)
            or run.replay.collects_undos
            or run.lifecycle.stopped
        ):
            return
    text, classes = encode_payload(value, f"an item of the stream {stream!r}")
    if len(text) > MAX_ITEM_CHARS:
        raise NotStorable(
            f"an item of the stream {stream!r} has {len(text):,} characters as JSON, but the maximum is "
            f"{MAX_ITEM_CHARS:,}. Publish it in parts."
        )
    step = BETWEEN_STEPS if attempt is None else attempt.step.first_name
    if not run.is_dry:
        run.store.guarded(run.store.open_outbox().publish, NewItem(stream, step, ordinal, text, classes))


def withdraw(run: Execution) -> None:
    """Implement `Context.withdraw`: withdraw the items that the executing step has published."""
    if (attempt := run.caller.step()) is None:
        raise InvalidValue(
            "withdraw can only be called inside a step, because it withdraws the items that the step has "
            "published"
        )
    if run.store.outbox is not None and not attempt.is_abandoned:
        run.store.guarded(run.store.outbox.withdraw, attempt.step.first_name)


class Reader:
    """Reads one stream of a task, from any process. The arguments are those of `Handle.stream`."""

    def __init__(
        self,
        app: Application,
        task_id: str,
        kind: Any,
        *,
        stream: str,
        after: int,
        follow: bool,
        timeout: Duration | None,
    ) -> None:
        self._app, self._task_id, self._codec = app, task_id, codec_of(kind)
        self._stream, self._follows, self._timeout = (
            check_label(stream, "stream"),
            follow,
            timeout_of(timeout),
        )
        self._read_to = self._seen = check_integer(after, "after", least=0)
        self._is_over = self._is_idle = False
        self._item_at = monotonic()

    def __iter__(self) -> Iterator[Item[Any]]:
        if self._follows and self._app.engine.database.in_transaction():
            raise TransactionError(
                f"waiting for the stream of task {self._task_id} inside a transaction could hang, because "
                "the task cannot publish while this transaction is open. Read the stream after the "
                "transaction has ended."
            )
        while not self._is_over:
            changed = self._app.endings.future(self._task_id, self._read_to) if self._follows else None
            with self._watching(changed):
                items = self._read()
                if changed is not None and self._is_idle:
                    refuse_to_block("async for item in handle.astream()", self._seconds_left())
                    self._wait(changed)
            for item in items:
                yield item
                self._item_at = monotonic()

    async def follow(self) -> AsyncIterator[Item[Any]]:
        """Yield the stream's items as `__iter__` does, without blocking the event loop."""
        while not self._is_over:
            changed = await ending(self._app, self._task_id, self._read_to) if self._follows else None
            with self._watching(changed):
                items = await awaited(self._read)
                if changed is not None and self._is_idle:
                    await self._await(changed)
            for item in items:
                yield item
                self._item_at = monotonic()

    def _wait(self, changed: Future[None]) -> None:
        while run := self._run_to_warn():
            if is_done(changed, _HINT_SECONDS):
                return
            self._warn_if_starved(run)
        if not is_done(changed, self._seconds_left()):
            raise self._late()

    async def _await(self, changed: Future[None]) -> None:
        waiting = asyncio.wrap_future(changed)
        while run := self._run_to_warn():
            await asyncio.wait({waiting}, timeout=_HINT_SECONDS)
            if waiting.done():
                return waiting.result()
            await awaited(self._warn_if_starved, run)
        await asyncio.wait({waiting}, timeout=self._seconds_left())
        if not waiting.done():
            raise self._late()
        return waiting.result()

    def _run_to_warn(self) -> Execution | None:
        """Return the reading run if it should check whether the publisher lacks a worker, and otherwise None.

        There is no check outside of tasks, after the warning was logged once, or shortly before the timeout.
        """
        run, left = run_in_context(), self._seconds_left()
        if run is None or _STARVED in run.definition.warnings:
            return None
        return run if left is None or left > _HINT_SECONDS else None

    def _warn_if_starved(self, run: Execution) -> None:
        """Warn if the publishing task is waiting for a worker while the reading task's pool is full."""
        engine, pool = self._app.engine, run.claim.pool
        try:
            with engine.database.reconnecting_until(lambda: True):
                if pool is None or not (pool.is_full() if run.loop else pool.seconds_to_wait_in_place() == 0):
                    return  # The pool has a free worker, or has nothing for the reader's worker to do.
                info = engine.database.read(partial(full_info, task_id=self._task_id))
                long_ago = engine.now() - timedelta(seconds=_HINT_SECONDS)
        except EngineError:
            return  # The read must not fail for the sake of a warning.
        is_starved = (
            info.state == "pending" and info.available_at is not None and info.available_at <= long_ago
        )
        if is_starved and run.definition.warnings.is_first(_STARVED):
            logger.warning(
                "%s: task %s occupies a worker while it reads the stream of task %s (%s), which is waiting for "
                "a worker. If all workers are occupied by readers, no task can continue. Give %s its own queue "
                "and workers",
                run.definition.name,
                run.claim.task.task_id,
                self._task_id,
                info.name,
                info.name,
            )

    @contextmanager
    def _watching(self, changed: Future[None] | None) -> Iterator[None]:
        """Cancel the future `changed` when the block ends.

        Callers create the future before they read the stream, so that they miss no commit in between.
        """
        try:
            yield
        finally:
            if changed is not None:
                changed.cancel()

    def _read(self) -> list[Item[Any]]:
        page = self._app.engine.database.read(
            partial(read_page, task_id=self._task_id, stream=self._stream, after=self._read_to)
        )
        if page.dropped > self._read_to:
            raise ItemsDropped(
                f"task {self._task_id} keeps only its latest stream items, and has dropped those up to "
                f"number {page.dropped} before they were read. To read the remaining items, pass "
                f"after={page.dropped}.",
                page.dropped,
            )
        items: list[Item[Any]] = []
        for number, step, since, value, classes in page.rows:
            # Skip a reset that only withdraws items which this reader has never seen.
            if since is None or since <= self._seen:
                try:
                    loaded = None if since is not None else self._load(number, value, classes)
                except Unfit, DamagedValue:
                    if not items:
                        raise
                    # Return the valid items first. The next read starts at the bad item, and raises.
                    self._read_to, self._is_idle = self._seen, False
                    return items
                items.append(Item(number=number, step=step or None, value=loaded, since=since))
                self._seen = number
        self._is_over = not page.is_full and (page.has_ended or not self._follows)
        self._is_idle, self._read_to = page.last == self._read_to and not self._is_over, page.last
        return items

    def _load(self, number: int, value: str | None, classes: str | None) -> Any:
        what = f"item {number} of task {self._task_id}"
        stored = decoded_value(value, self._app.engine.db_path, what)
        names = classes and decoded_value(classes, self._app.engine.db_path, what)
        try:
            return as_new(load_named, self._codec, stored, names)
        except Unfit as error:
            why = error.about(what).removesuffix(".")
            raise Unfit(f"{why}. To skip this item and continue, pass after={number}.") from None

    def _seconds_left(self) -> float | None:
        return None if self._timeout is None else max(self._item_at + self._timeout - monotonic(), 0)

    def _late(self) -> EventTimeout:
        return EventTimeout(
            f"task {self._task_id} has published nothing for {self._timeout:g} s. To continue reading its "
            f"stream, pass after={self._seen}."
        )
