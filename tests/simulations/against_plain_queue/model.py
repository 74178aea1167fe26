"""A plain at-least-once queue, with dura's spelling.

A job stays in the queue until its function has returned. The queue remembers nothing else: each spawn is a
new job, and each attempt starts from the first line. Keys and debouncing may only remove duplicates, so the
model ignores them.
"""

import asyncio
import inspect
from collections import deque
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from datetime import UTC, datetime
from functools import partial
from typing import Any

from dura import GiveUp, RetryAfter
from simulations.against_plain_queue.faults import Fault, WorkerGone


class PlainQueue:
    def __init__(self) -> None:
        self.ready: deque[Job] = deque()
        self._failed: list[Job] = []

    def task(self, function: Callable[..., Any], **options: Any) -> Task:
        task = Task(self, function)
        if "ctx" in inspect.signature(function).parameters:
            task.function = partial(function, _Context(task))
        return task

    child = task

    def mailbox(self, handle: Callable[[Any], None], message_type: type) -> Callable[[Any], object]:
        return self.task(handle).spawn

    @contextmanager
    def transaction(self) -> Iterator[_Transaction]:
        yield (tx := _Transaction())
        for task, arguments in tx.spawns:
            task.spawn(*arguments)

    own_transaction = transaction

    def key(self, name: object) -> str:
        return str(name)

    def now(self) -> datetime:
        return datetime(2026, 1, 1, tzinfo=UTC)

    def interrupt(self, fault: Fault) -> None:
        raise {Fault.EXCEPTION: ConnectionError, Fault.REQUEUE: GiveUp}.get(fault, WorkerGone)("injected")

    def work(self) -> None:
        """Run jobs until none is ready."""
        while self.ready:
            self.run(self.ready[0])

    def run(self, job: Job) -> None:
        self.ready.remove(job)
        try:
            value = job.call()
            job.value = asyncio.run(value) if inspect.iscoroutine(value) else value
        except GiveUp:
            self._failed.append(job)
        except ConnectionError, RetryAfter, WorkerGone:
            self.ready.append(job)

    def requeue(self, name: str) -> None:
        """Requeue the failed jobs of a function."""
        self.ready += [job for job in self._failed if job.name == name]
        self._failed = [job for job in self._failed if job.name != name]

    def incomplete(self) -> list[tuple[str, str]]:
        """The name and the state of each job that has not completed."""
        return [(job.name, "failed") for job in self._failed]


class Task:
    def __init__(self, queue: PlainQueue, function: Callable[..., Any]) -> None:
        self._queue, self._name, self.function = queue, function.__name__, function

    def options(self, **options: Any) -> Task:
        return self

    def spawn(self, *arguments: Any) -> Job:
        self._queue.ready.append(job := Job(self._queue, self._name, partial(self.function, *arguments)))
        return job

    async def aspawn(self, *arguments: Any) -> Job:
        return self.spawn(*arguments)


class Job:
    def __init__(self, queue: PlainQueue, name: str, call: Callable[[], Any]) -> None:
        self._queue, self.name, self.call = queue, name, call
        self.value: Any = None

    def result(self) -> Any:
        """Block while another worker runs the job."""
        while self in self._queue.ready:
            self._queue.run(self)
        return self.value


class _Context:
    """A context that stores nothing."""

    def __init__(self, task: Task) -> None:
        self._task = task

    def step(self, name: str, function: Callable[..., Any], *arguments: Any) -> Any:
        return function(*arguments)

    def sleep(self, name: str, seconds: float) -> None:
        pass

    def gather(self, *jobs: Job) -> list[Any]:
        return [job.result() for job in jobs]

    def restart(self) -> None:
        self._task.spawn()


class _Transaction:
    def __init__(self) -> None:
        self.spawns: list[tuple[Task, tuple[Any, ...]]] = []

    def spawn(self, task: Task, *arguments: Any) -> None:
        self.spawns.append((task, arguments))
