"""Implements waiting for a task in a sandbox: run the due tasks, then explain why the task has not ended.

The sandbox keeps the original exceptions of failed attempts, so that tests can show their tracebacks. Only
the test's own code gets them. Inside a task, a cause is rebuilt from the store, as with real workers.
"""

from collections.abc import Callable, Iterator
from concurrent.futures import Future, InvalidStateError
from contextlib import suppress
from functools import partial
from threading import Event, Thread
from typing import Final, NamedTuple

from dura.app.application import Dura
from dura.app.execution.current_execution import run_in_context
from dura.app.execution.failures.describe_failure import in_one_line
from dura.base.reserved_names import UNDO_QUESTION
from dura.base.states import TERMINAL, State
from dura.base.store_address import is_server
from dura.db.backend import Backend
from dura.engine import DurableEngine
from dura.errors import EngineError, EventTimeout, StepFailed, TaskFailed, TaskNotFound, context_of
from dura.records import FullTaskInfo
from dura.records.engine_results import OpenQuestion
from dura.store.claim_state.held_claim import Claim
from dura.store.queries.engine_queries import busy_tasks
from dura.store.queries.task_info import full_info
from dura.store.steps.checkpoint_rows import peek
from dura.store.steps.failure_reasons import Origin, origin_in
from dura.store.waits.streams import last_numbers
from dura.workers.exception_text import message_of
lazy from dura.monitor import Monitor
lazy from dura.monitor.format.cells import plain
lazy from dura.monitor.task.explain import sentence
lazy from dura.records import Want
lazy from dura.redaction import Redaction

_POLL_SECONDS: Final = 0.02

_MAX_POLLS: Final = 3000
"""Maximum number of polls (about a minute) while a worker has the task. Leases never expire on a frozen clock."""

_MAX_IDLE_POLLS: Final = 100
"""Maximum number of polls for which a due task may stay unclaimed. The test's workers may not serve its queue."""

_END_SECONDS: Final = 5.0


class DrainingEndings(NamedTuple):
    """The sandbox's `WaitsForTasks`: it runs due tasks itself, and waits only for the test's own workers."""

    drain: Callable[[], int]
    failures: LiveFailures
    app: Dura

    def future(self, task_id: str, after: int | None = None) -> Future[None]:
        """Run the due tasks, and return a future that succeeds if the task has ended and fails otherwise.

        A stream reader takes the available items before it checks the future. While the test's workers have
        the task, a stream item numbered above `after` also makes the future succeed. Cancel the future when
        it is no longer needed.
        """
        engine = self.app.engine
        self.drain()
        future: Future[None] = Future()
        has_workers = bool(engine.database.work_signals)
        if has_workers and run_in_context() is None and _busy_states(engine, task_id):
            self._watch(engine, task_id, after, future)
        else:
            _resolve(future, self._error(engine, task_id))
        return future

    def _watch(self, engine: DurableEngine, task_id: str, after: int | None, future: Future[None]) -> None:
        """Resolve the future on another thread, so that the caller's timeout and event loop keep working."""
        cancelled = Event()

        def watch() -> None:
            error: EngineError | None
            try:
                error = self._wait_for_workers(engine, task_id, after, cancelled)
            except EngineError as raised:
                error = raised
            finally:
                engine.close()
            _resolve(future, error)

        def stop(_: Future[None]) -> None:
            if future.cancelled():
                cancelled.set()
                thread.join(_END_SECONDS)  # The thread's connection must not outlive the temporary store.

        thread = Thread(target=watch, name="dura-sandbox-endings", daemon=True)
        thread.start()
        future.add_done_callback(stop)

    def _wait_for_workers(
        self, engine: DurableEngine, task_id: str, after: int | None, cancelled: Event
    ) -> EventTimeout | None:
        """Poll until the task ends or publishes an item. Return an `EventTimeout` if it does neither, else None."""
        idle = 0
        for _ in range(_MAX_POLLS):
            if cancelled.wait(_POLL_SECONDS):
                return None
            states = _busy_states(engine, task_id)
            # Items are read after the states, because a task may publish just before it begins to wait.
            if after is not None and _last_number(engine, task_id) > after:
                return None
            idle = 0 if State.RUNNING in states else idle + 1
            if not states or idle > _MAX_IDLE_POLLS:
                return self._error(engine, task_id)
        return EventTimeout(
            f"task {task_id} has not ended, because a worker is still executing it or one of its children. "
            "If no step hangs, repeat the call to wait longer."
        )

    def _error(self, engine: DurableEngine, task_id: str) -> EventTimeout | None:
        state = engine.get_task(task_id).state
        return None if state in TERMINAL else self._timeout(engine, task_id, state)

    def _timeout(self, engine: DurableEngine, task_id: str, state: str) -> EventTimeout:
        """Return the error for a task that has not ended.

        If the caller is the test and not a task, the error has the task's last failure as its cause.
        """
        question = _undo_question_in(engine, task_id)
        retrying = self.failures.retrying(engine, task_id if question is None else question.task_id)
        if question is not None:
            late = EventTimeout(f"task {task_id} has not ended. {_explained(question, task_id)}")
        elif retrying is not None and (asked := next(iter(engine.open_questions(task_id)), None)):
            late = EventTimeout(f"task {task_id} has not ended. It waits for your answer.\n{asked.question}")
        elif retrying is not None:
            late = EventTimeout(
                f"task {task_id} has not ended, it is {state}. {retrying[0]}\n"
                "Move the clock with advance() to try again."
            )
        else:
            late = EventTimeout(
                f"task {task_id} has not ended, it is {state}. Move the clock with advance(), answer the "
                "task's question, or send the message or emit the event that it waits for. If its stored "
                "data does not match the code, the log says why." + _why(engine, task_id)
            )
        if retrying is not None and run_in_context() is None:
            late.__cause__ = retrying[1]
        return late


class LiveFailures:
    """Holds the latest exception of each step and of each task's function in a sandbox."""

    def __init__(self) -> None:
        self._failures: dict[str, dict[str | None, _Failure]] = {}
        """The failures by task id and then by step name, with the most recent last."""
        self._databases: dict[str, Backend] = {}
        """The store of each task in `_failures`."""

    def watcher(self, claim: Claim) -> Callable[[str, str | None, BaseException], None]:
        """Return the callback that records the exceptions of the claimed run, which is about to begin."""
        undoes = bool(claim.ending)
        if not undoes:
            # This retry supersedes the last error.
            self._failures.get(claim.task.task_id, {}).pop(None, None)

        def keep(task_id: str, step: str | None, error: BaseException) -> None:
            if step is not None or not undoes:
                failures = self._failures.setdefault(task_id, {})
                self._databases[task_id] = claim.database
                failures.pop(step, None)
                failures[step] = _Failure(step, error, undoes)

        return keep

    def restore_cause(self, failed: TaskFailed) -> None:
        """Replace the cause of `failed`, which was rebuilt from the store, with the original exception.

        The same is done for failed steps and child tasks further down the chain of causes.
        """
        self._restore(failed.task_id, failed, set())

    def retrying(self, engine: DurableEngine, task_id: str) -> tuple[str, BaseException] | None:
        """Return a description and the exception of a failure that awaits a retry, or None if there is none.

        The task itself is searched first, and then its descendants.
        """
        for each in sorted(self._failures, key=lambda each: each != task_id):
            for step, error, _ in reversed(self._failures[each].values()):
                if step is not None and engine.database.read(partial(peek, task_id=each, step=step)):
                    continue
                if (task := _descendant(engine, each, task_id)) is not None and task.state not in TERMINAL:
                    self._restore(each, error, set())
                    what = "The function" if step is None else f"Step {step!r}"
                    whose = "" if each == task_id else f" of task {each} ({task.name})"
                    return f"{what}{whose} waits for its next attempt, after {in_one_line(error)}", error
        return None

    def _restore(self, task_id: str, error: BaseException | None, seen: set[int]) -> None:
        if error is None or id(error) in seen:
            return
        seen.add(id(error))
        if isinstance(error, TaskFailed):
            task_id = error.task_id
            if (cause := self._cause_of(error)) is not None:
                error.__cause__ = cause
        elif isinstance(error, StepFailed):
            found = self._failures.get(task_id, {}).get(error.step)
            if found and type(found.error).__name__ == error.kind and found.error is not error:
                error.__cause__ = found.error
        members = error.exceptions if isinstance(error, BaseExceptionGroup) else ()
        for each in (error.__cause__, context_of(error), *members):
            self._restore(task_id, each, seen)

    def _cause_of(self, failed: TaskFailed) -> BaseException | None:
        """Return the recorded exception that matches a task's stored failure reason, or None.

        The latest exception is not always the right one: a task can miss its deadline after other exceptions.
        """
        failures = list(self._failures.get(failed.task_id, {}).values())
        if failures and _origin_of(self._databases[failed.task_id], failed.task_id) is Origin.UNDOING:
            return failures[-1].error
        failures.sort(key=lambda each: not each.is_undo)
        errors = [error for each in reversed(failures) for error in _with_members(each.error)]
        same = [each for each in errors if type(each).__name__ == failed.kind]
        return min(same, key=lambda each: message_of(each) != failed.message, default=None)


def _why(engine: DurableEngine, task_id: str) -> str:
    """Return a newline and the explanation from `dura why`, or "" inside a task or for a PostgreSQL store."""
    if run_in_context() is not None or is_server(engine.db_path):
        return ""
    with (
        suppress(EngineError),
        Monitor(engine.db_path, clock=engine.now, redaction=Redaction.from_environment()) as monitor,
    ):
        snapshot = monitor.snapshot(Want(task_id=task_id))
        if snapshot.task is not None and snapshot.task.why:
            return f"\n{plain(sentence(snapshot.task.why, snapshot.taken_at))}"
    return ""


def _busy_states(engine: DurableEngine, task_id: str) -> set[str]:
    """Return the states of the running or due tasks among an unfinished task and its descendants."""
    if engine.get_task(task_id).state in TERMINAL:
        return set()
    busy = engine.database.read(partial(busy_tasks, now=engine.database.now()))
    return {state for each, state in busy if _descendant(engine, each, task_id)}


def _last_number(engine: DurableEngine, task_id: str) -> int:
    return engine.database.read(partial(last_numbers, task_ids=[task_id])).get(task_id, 0)


def _resolve(future: Future[None], error: EngineError | None) -> None:
    with suppress(InvalidStateError):  # The caller has stopped waiting.
        if error is None:
            future.set_result(None)
        else:
            future.set_exception(error)


def _undo_question_in(engine: DurableEngine, task_id: str) -> OpenQuestion | None:
    """Return the open question about undo steps that a task asks, or else one that a _descendant asks."""
    asked = [each for each in engine.open_questions() if each.step == UNDO_QUESTION]
    asked.sort(key=lambda each: each.task_id != task_id)
    return next((each for each in asked if _descendant(engine, each.task_id, task_id)), None)


def _explained(question: OpenQuestion, task_id: str) -> str:
    """Return the text that tells a test which task awaits an undo decision, and how to answer it."""
    who = "It" if question.task_id == task_id else f"Task {question.task_id} ({question.task_name})"
    answer = f'app.answer("{question.task_id}", "again")'
    return (
        f"{who} waits for your answer on whether to resume or undo.\n"
        f"{question.question}\n"
        f'Answer with {answer} to resume, or with "fail" to run the undo steps.'
    )


class _Failure(NamedTuple):
    step: str | None
    """The name of the step that failed, or None if the task's own code raised the exception."""
    error: BaseException
    is_undo: bool


def _origin_of(database: Backend, task_id: str) -> Origin | None:
    """Return where the error of a failed task comes from, or None if cleanup has removed the task."""
    try:
        return origin_in(database.read(partial(full_info, task_id=task_id)).failure_reason)
    except TaskNotFound:
        return None


def _with_members(error: BaseException) -> Iterator[BaseException]:
    yield error
    for member in error.exceptions if isinstance(error, BaseExceptionGroup) else ():
        yield from _with_members(member)


def _descendant(engine: DurableEngine, task_id: str, ancestor: str) -> FullTaskInfo | None:
    """Return a task if it is `ancestor` or descends from it, and otherwise None."""
    try:
        task = above = engine.database.read(partial(full_info, task_id=task_id))
        while above.task_id != ancestor:
            if above.parent_id is None:
                return None
            above = engine.database.read(partial(full_info, task_id=above.parent_id))
    except TaskNotFound:  # The task is in another store, or cleanup has removed it.
        return None
    return task
