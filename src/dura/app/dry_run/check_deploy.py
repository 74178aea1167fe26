"""Replays the tasks of a store one after another, and reports what the new code would do to them.

The replays use the workers' own handlers, so that the prediction matches what a worker would do. They run on a
background thread, so that a function that hangs can be abandoned. Traces are discarded after each task.
"""

import asyncio
import linecache
import logging
from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import Future, wait
from contextlib import closing, suppress
from contextvars import copy_context
from dataclasses import fields, replace
from functools import cache, lru_cache, partial
from queue import SimpleQueue
from threading import Thread
from typing import Any, Final

from dura.app.application import Dura
from dura.app.definitions.code_checksums import OwnCode
from dura.app.definitions.option_checks import positive_seconds
from dura.app.definitions.task_definition import Definition
from dura.app.dry_run.classify_trace import Judge
from dura.app.dry_run.findings import CUT_SHORT, Allowed, Findings, Line, Observation
from dura.app.dry_run.trace import IdleSelector, Resumed, Trace
from dura.app.dry_run.write_guard import WriteRefused, needs_upgrade, read_only_engine, reading_only, task_ids
from dura.app.execution.failures.describe_failure import in_one_line
from dura.app.replay.replay import Stop, patch_name
from dura.base.argument_checks import check_text
from dura.base.clock import Clock, monotonic
from dura.base.reserved_names import UNDO_QUESTION
from dura.base.states import TERMINAL, OutcomeKind, State
from dura.base.system.cpython_internals import current_frame
from dura.base.text.display import plural
from dura.db.connection import Connection
from dura.engine import DurableEngine
from dura.errors import ActionRefused, InvalidValue, StoreError, TaskNotFound, Unfit
from dura.monitor import describe_preview
from dura.parsing.durations import Duration
from dura.records import ClaimedTask
from dura.records.action_previews import Plan
from dura.records.dry_run import DeployReport, FindingKind, Judgement
from dura.records.step_outcomes import Ending, History, child_in, group_in
from dura.redaction import Redaction
from dura.store.claim_state.held_claim import Claim, TaskSettings, claim_of, current, is_dry_run
from dura.store.operators.action_preview import plan_again, plan_requeue
from dura.store.operators.outcomes_to_forget import Past, Rewind
from dura.store.operators.task_with_run import read_tasks
from dura.store.steps.failure_reasons import handled_in
from dura.store.steps.task_position import (
    FirstPatch,
    Position,
    failed_by_upgrade,
    first_patches,
    follows,
    read_position,
)
from dura.store.undo import undo_question
from dura.values.codecs.classes import reread
from dura.values.codecs.codec import as_new
from dura.values.stored_json import decode
from dura.workers import django_connections
from dura.workers.aio.async_store_calls import call_at_once
from dura.workers.aio.event_loop import EventLoop
from dura.workers.background.progress_and_log_buffer import drop_journal
from dura.workers.django_connections import atomic_depth

_POLL_SECONDS: Final = 0.05

_MAX_HANGS: Final = 3
"""Number of hung tasks of one name after which the rest are skipped. Each hang costs a timeout and a thread."""


_MAX_PATCHES: Final = 100
"""Maximum number of patches checked per task name. Each task may use a different patch name."""


type Replayer = Callable[[Trace], None]
"""Replays the task of a trace. See `Runner.replay`."""

logging.getLogger("dura.app").addFilter(lambda _: not is_dry_run())


def replay_tasks(
    app: Dura,
    store: str,
    *,
    filter: str = "",  # noqa: A002
    task: str | None = None,
    allow: Iterable[str] = (),
    timeout: Duration = 10.0,
    redaction: Redaction | None = None,
    progress: Callable[[int, int], object] | None = None,
    clock: Clock | None = None,
    is_command: bool = True,
) -> DeployReport:
    """Replay the unfinished tasks of a store against an application's code, without calling a step or writing.

    Args:
        app: The application whose code is checked.
        store: The path or URL of the store.
        filter: A filter expression that selects the tasks.
        task: The id of a single task in any state. It is replayed on the calling thread, without a timeout.
        allow: The names of steps whose findings are accepted; `*` matches any text.
        timeout: How long a function may take between two calls of its context before it counts as hung.
        redaction: Hides secrets in the findings.
        progress: Called after each task with the number of tasks done and the total number.
        clock: The store's clock.
        is_command: Whether advice names the flags of `dura replay`, or else the parameters of `check_deploy`.

    Raises:
        InvalidValue: An argument is invalid.
        TaskNotFound: The single task does not exist.
        StoreError: The store cannot be read.
    """
    seconds = positive_seconds(timeout, "timeout")
    names = [check_text(each, "a name in allow") for each in ([allow] if isinstance(allow, str) else allow)]
    with closing(read_only_engine(store, clock)) as engine, reading_only(app, engine):
        survey = Survey(app, engine, Allowed(names))
        is_whole_store, is_outdated = task is None and not filter, needs_upgrade(engine)
        doomed = engine.database.read(failed_by_upgrade) if is_whole_store and is_outdated else []
        for task_id, name in doomed:
            survey.findings.add(task_id, name, [Observation(FindingKind.UNFIT, case="upgrade")])
        if task is not None:
            with closing(Runner(app, engine)) as runner:
                position = survey.position_of(task)
                survey.findings.add(task, position.name, survey.observe(position, runner.replay))
                survey.plan_requeue(position)
        else:
            ids = task_ids(engine, filter, redaction)
            with closing(_Watchdog(survey, seconds)) as watchdog:
                for done, task_id in enumerate(ids, 1):
                    survey.add(task_id, watchdog.observe)
                    if progress is not None:
                        progress(done, len(ids))
        report = replace(survey.report(redaction, is_command=is_command), needs_upgrade=is_outdated)
        if is_whole_store:
            failed = engine.task_counts_by_state().get(State.FAILED, 0)
            report = replace(report, failed=failed - len(doomed))
        return report


class Survey:
    """Judges tasks, and builds the `DeployReport`."""

    def __init__(self, app: Dura, engine: DurableEngine, allowed: Allowed) -> None:
        self.app, self.engine, self._allowed = app, engine, allowed
        self.findings = Findings(allowed)
        self._plans: list[Plan] = []
        self._plans_of_again: list[Plan] = []
        self._refusals: list[str] = []
        self._is_removed: dict[FirstPatch, bool] = {}
        self._follows = lru_cache(maxsize=1024)(self._read_follows)
        self._first_patches = cache(self._read_first_patches)

    def add(self, task_id: str, observe: Callable[[Position], list[Observation]]) -> None:
        """Add the findings about a task, which may be damaged or may have been deleted since its id was listed."""
        name = "?"
        try:
            position = self.position_of(task_id)
            name = position.name
            self.plan_requeue(position)
            seen = observe(position)
        except TaskNotFound:
            return
        except StoreError:
            raise
        except Exception as error:  # noqa: BLE001 - a damaged value can raise anything
            seen = [Observation(FindingKind.UNREADABLE, Judgement.UNDECIDED, detail=in_one_line(error))]
        self.findings.add(task_id, name, seen)

    def position_of(self, task_id: str) -> Position:
        """Return the snapshot of a task that a dry run replays.

        Raises:
            TaskNotFound: The task does not exist.
        """
        if (position := self.engine.database.read(partial(_position_to_judge, task_id=task_id))) is None:
            raise TaskNotFound.of(task_id)
        return position

    def plan_requeue(self, position: Position) -> None:
        """Record for the report what `dura requeue` would do to a failed or cancelled task.

        For a task that awaits an operator's decision about undo, record what the answer `again` would do.
        """
        database = self.engine.database
        if isinstance(position, Resumed):
            self._plans_of_again += filter(
                None, [plan_again(database.read, database.now(), position.task_id)]
            )
        if position.state not in (State.FAILED, State.CANCELLED):
            return
        try:
            plan = plan_requeue(database.read, database.now(), position.task_id, Rewind())
        except ActionRefused as refusal:
            self._refusals.append(str(refusal))
        else:
            self._plans += filter(None, [plan])

    def observe(self, position: Position, replayer: Replayer, *, guesses: bool = True) -> list[Observation]:
        """Replay a task, and return what would happen to it under the new code.

        With `guesses`, the task may be replayed again with guessed results, and others to find removed patches.
        """
        if (task := self.app.tasks.get(position.name)) is None:
            return [Observation(FindingKind.UNKNOWN_NAME)]
        definition = task.definition
        if (unfit := _unfit_parameters(definition, position)) is not None:
            return [unfit]
        if not definition.takes_context:
            if position.had_context and any(map(position.is_step, position.history.outcomes)):
                return [Observation(FindingKind.RENAMED, line=_first_line(definition), case="no context")]
            return []
        if position.history.step_spawns and not position.had_context:
            return [Observation(FindingKind.RENAMED, line=_first_line(definition), case="new context")]
        if position.state in TERMINAL and position.ending and Ending.read(position.ending).is_undone:
            return []  # Requeueing an undone task spawns a new task, so this history is never replayed.

        def replay(position: Position, guess: bool | None = None) -> Trace:
            replayer(trace := Trace(definition, position, self._allowed, guess))
            return trace

        seen = self.judge(trace := replay(position))
        if not guesses:
            return seen
        if trace.end is not None:
            guessed = cache(lambda: [replay(position, guess) for guess in (True, False)])
            if trace.end in seen and _needs_declared(trace):
                seen = self._past_declared(seen, trace, guessed())
            is_safe = all(each.judgement is Judgement.SAFE for each in seen)
            if is_safe and trace.has_placeholders and any(trace.unread.values()):
                seen = _with_messages(seen, guessed())
            if trace.unreached_executing and not position.ending:
                seen = self._with_interrupted(seen, trace, guessed())
        if trace.end is None or trace.execution.replay.calls:
            seen += self._missed_patches(trace, replay)
        return seen

    def judge(self, trace: Trace) -> list[Observation]:
        """Return what would happen to a replayed task, including whether its children's results still load."""
        position, seen = trace.position, self._judge_of(trace).observations()
        if (
            position.children
            and not position.ending
            and all(each.kind is not FindingKind.UNFIT for each in seen)
        ):
            seen += self._unfit_results(position)
        return seen

    def report(self, redaction: Redaction | None, *, is_command: bool = True) -> DeployReport:
        """Return the report on all tasks added so far, with the most severe findings first."""
        hide = str if redaction is None else redaction.text
        worded = partial(
            describe_preview.sentences, store=self.engine.db_path, now=self.engine.now(), names_task=True
        )
        told = [each.text for each in worded(self._plans)]
        if self._refusals:
            told.append(
                f"The requeue of {plural(len(self._refusals), 'task')} would be refused: {self._refusals[0]}"
            )
        return DeployReport(
            requeue=tuple(map(hide, told)),
            risky_requeues=sum(bool(each.risks) for each in self._plans),
            again_warnings=tuple(hide(each.text) for each in worded(self._plans_of_again) if each.is_warning),
            replayed=self.findings.tasks.total(),
            unsafe=self.findings.tasks[Judgement.UNSAFE],
            undecided=self.findings.tasks[Judgement.UNDECIDED],
            findings=self.findings.in_words(hide, is_command=is_command),
        )

    def _judge_of(self, trace: Trace) -> Judge:
        return Judge(trace, self._allowed, partial(self._follows, trace.position.name))

    def _past_declared(
        self, seen: list[Observation], trace: Trace, guessed: list[Trace]
    ) -> list[Observation]:
        """Revise the observations for a function that needs the result of a step with `new=True`.

        The replay with guessed results that gets furthest is judged in full. The other one may leave the function
        early on purpose, so only its mistakes count, and not the calls that it misses.
        """
        left = min(len(each.unreached()) for each in guessed)
        furthest = [each for each in guessed if len(each.unreached()) == left]
        found = [each for each in seen if each != trace.end]
        for other in guessed:
            is_deliberate = other.end is None or self._judge_of(other).is_expected(other.end)
            for each in self.judge(other):
                is_mistake = each.is_certain() or (each.kind in CUT_SHORT and not is_deliberate)
                is_need = each == other.end and _needs_declared(other)
                if each.judgement is not Judgement.SAFE and not is_need and (is_mistake or other in furthest):
                    # The judge blames an exception on the missing result, which would hide its text.
                    found.append(other.end if other.end and each.error else each)
        if any(each.kind in CUT_SHORT for each in found):
            return found
        last = next(filter(_needs_declared, furthest), None)
        end = (last or trace).end
        assert end is not None
        return [*found, end._replace(judgement=Judgement.SAFE, case="unchecked" if last else "guessed")]

    def _with_interrupted(
        self, seen: list[Observation], trace: Trace, guessed: list[Trace]
    ) -> list[Observation]:
        """Add an observation if a step in progress may have been renamed, for a function whose replay ended early.

        Only steps that the replays with guessed results did not reach either are considered.
        """
        missed = trace.unreached_executing.intersection(*(each.unreached_executing for each in guessed))
        missed.difference_update(each.recorded for each in seen)
        if whole := [each for each in guessed if each.end is None]:
            found = next(
                (each for other in whole for each in self.judge(other) if each.recorded in missed), None
            )
        else:
            found = self._judge_of(trace).of_interrupted(missed)
        if found is None:
            return seen
        # The early end hides a step in progress, so drop the observation that calls the same end harmless.
        return [*(each for each in seen if not (each.is_beyond and each.kind is found.kind)), found]

    def _missed_patches(self, trace: Trace, replay: Callable[[Position], Trace]) -> Iterator[Observation]:
        """Yield an observation for each patch that was deployed after the traced task began, and is now removed.

        A patch in a function's first line is false for every task that began earlier, but a sleeping task does
        not store that answer until it wakes. Only the tasks that began after the deploy show that the patch existed.
        """
        position, history = trace.position, trace.position.history
        if position.started_at is None or not (history.outcomes or trace.open or position.executing):
            return
        for name, write in self._first_patches(position.name):
            # Task ids break the tie if the times are equal, as with a sandbox's fake clock.
            began_before = (position.started_at, position.task_id) < (write.at, write.task_id)
            if began_before and write.step not in history.writes and name not in trace.patches:
                if write not in self._is_removed:
                    beginning = self.engine.database.read(partial(_beginning, task_id=write.task_id))
                    self._is_removed[write] = beginning is None or name not in replay(beginning).patches
                if self._is_removed[write]:
                    yield Observation(
                        FindingKind.REMOVED_PATCH, recorded=name, detail=", which began before its deploy"
                    )

    def _read_first_patches(self, task_name: str) -> list[tuple[str, FirstPatch]]:
        """Return one stored answer for each patch of the tasks of a name."""
        latest: dict[str, FirstPatch] = {}
        for write in self.engine.database.read(partial(first_patches, task_name=task_name)):
            latest.setdefault(patch_name(write.step), write)
        return list(latest.items())[:_MAX_PATCHES]

    def _read_follows(self, task_name: str, one: str, other: str) -> bool:
        return self.engine.database.read(partial(follows, task_name=task_name, one=one, other=other))

    def _unfit_results(self, position: Position) -> list[Observation]:
        """Return an observation if the stored result of a completed child no longer matches its declared type.

        The parent may read that result later, at a point that the replay does not reach.
        """
        steps = {}
        for step, outcome in position.history.outcomes.items():
            if outcome.kind == OutcomeKind.SPAWN:
                steps[child_in(step, outcome)] = step
            elif outcome.kind == OutcomeKind.GROUP:
                steps[group_in(step, outcome)[0]] = step
        for child in position.children:
            spawn, task = (
                steps.get(child.task_id) or steps.get(child.parent_step),
                self.app.tasks.get(child.name),
            )
            if spawn is not None and task is not None:
                try:
                    reread(task.definition.returns.load, decode(child.result))
                except Unfit as error:
                    line, detail = _first_line(task.definition), f"its child `{spawn}`: {error}"
                    return [Observation(FindingKind.UNFIT, step=spawn, line=line, detail=detail)]
        return []


class Runner:
    """Replays tasks one at a time, on the calling thread.

    The caller must keep the application's own code from writing to the store; see `write_guard.reading_only`.
    """

    def __init__(self, app: Dura, engine: DurableEngine) -> None:
        self._engine, self._handlers = engine, app.handlers()
        self._loop: tuple[asyncio.Runner, IdleSelector] | None = None

    def replay(self, trace: Trace) -> None:
        """Replay the task that `trace` describes, and record there what its function does.

        The task's function must have a context parameter.
        """
        position = trace.position
        task = ClaimedTask(
            run_id=position.run_id, task_id=position.task_id, attempt=position.attempt, name=position.name,
            params=decode(position.params), claim_token=0, queue=position.queue,
        )  # fmt: skip
        claim = claim_of(self._engine.database, task)
        settings = TaskSettings(meta=position.meta, defaults=position.defaults)
        claim.begin_dry_run(trace, position.ending, settings)
        claim.handler.note_outer_atomics(atomic_depth())
        try:
            with suppress(Stop):
                copy_context().run(self._call, claim, trace)
        except WriteRefused as error:
            trace.end = trace.end or trace.observed(FindingKind.WRITES, error=error)
        except StoreError:
            raise
        except Exception as error:  # noqa: BLE001 - one task must not stop the others
            trace.end = trace.end or trace.observed(FindingKind.RAISES, error=error)
        finally:
            drop_journal(claim)

    def close(self) -> None:
        """Close the event loop, if one was created for async tasks."""
        if self._loop is not None:
            self._loop[0].close()

    def _call(self, claim: Claim, trace: Trace) -> None:
        trace.outermost = self._call.__code__
        current.set(claim)
        handler: Any = self._handlers[claim.task.name]
        if not handler.definition.is_async:
            handler(self._engine, claim.task)
            return
        if self._loop is None:
            selector = IdleSelector()
            self._loop = asyncio.Runner(loop_factory=lambda: EventLoop(selector)), selector
            # Do not log errors of asyncio tasks that a replayed function leaves running.
            self._loop[0].get_loop().set_exception_handler(lambda *_: None)
        loop, trace.selector = self._loop
        loop.run(handler.run(self._engine, claim, call_at_once), context=copy_context())


class _Watchdog:
    """Replays tasks on a background thread, and starts a new thread if a function hangs."""

    def __init__(self, survey: Survey, timeout: float) -> None:
        self._survey, self._timeout = survey, timeout
        self._hangs: Counter[str] = Counter()
        self._jobs: SimpleQueue[Callable[[Runner], None] | None] | None = None

    def observe(self, position: Position) -> list[Observation]:
        if self._hangs[position.name] >= _MAX_HANGS:
            detail = f" (assumed: {_MAX_HANGS} other tasks of this name hung, so the rest were not replayed)"
            return [Observation(FindingKind.HANGS, Judgement.UNDECIDED, detail=detail)]
        outcome: Future[list[Observation]] = Future()
        traces: list[Trace] = []

        def job(runner: Runner) -> None:
            def replay(trace: Trace) -> None:
                traces.append(trace)
                runner.replay(trace)

            try:
                outcome.set_result(self._survey.observe(position, replay))
            except BaseException as error:  # noqa: BLE001 - it is raised in the caller's thread
                outcome.set_exception(error)

        if self._jobs is None:
            self._jobs, runner = SimpleQueue(), Runner(self._survey.app, self._survey.engine)
            self._thread = Thread(
                target=copy_context().run, args=(_serve, self._jobs, runner), name="dura-replay", daemon=True
            )
            self._thread.start()
        self._jobs.put(job)
        while not wait([outcome], _POLL_SECONDS).done:
            if traces and traces[-1].run is not None and monotonic() >= traces[-1].moved_at + self._timeout:
                return self._abandon(traces[-1])
        return outcome.result()

    def close(self) -> None:
        """Let the thread end after its task. It is not joined, since it waits for leftover asyncio tasks."""
        if self._jobs is not None:
            self._jobs.put(None)
            self._jobs = None

    def _abandon(self, trace: Trace) -> list[Observation]:
        self.close()
        line = next(iter(trace.lines(current_frame(self._thread.ident or 0))), None)
        detail = f", for more than {self._timeout:g} s"
        trace.end = Observation(FindingKind.HANGS, Judgement.UNDECIDED, line=line, detail=detail)
        trace.execution.lifecycle.stop()
        seen = self._survey.judge(trace)
        self._hangs[trace.position.name] += any(each.judgement is Judgement.UNDECIDED for each in seen)
        return seen


def _serve(jobs: SimpleQueue[Callable[[Runner], None] | None], runner: Runner) -> None:
    with closing(django_connections), closing(runner):
        for job in iter(jobs.get, None):
            job(runner)


def _needs_declared(trace: Trace) -> bool:
    """Whether a replay has ended because the function uses the result of a step with `new=True`."""
    end = trace.end
    return end is not None and end.kind is FindingKind.NEEDS_RESULT and end.step in trace.declared


def _with_messages(seen: list[Observation], guessed: list[Trace]) -> list[Observation]:
    """Revise the observations by the replays with guessed results. The unread messages fit if one accepts them."""
    misfits = [each.end for each in guessed if each.end and each.end.kind is FindingKind.UNFIT_MESSAGE]
    fit = any(not any(each.unread.values()) and each.end not in misfits for each in guessed)
    if not (fit or misfits):
        return seen
    return [*(each for each in seen if not each.is_beyond), *([] if fit else misfits[:1])]


def _beginning(connection: Connection, task_id: str) -> Position | None:
    """Return the snapshot of a task without its history, so that its function stops at its first step or wait."""
    if (position := read_position(connection, task_id)) is None:
        return None
    return replace(
        position, history=History(writes=position.history.writes, patches=position.history.patches),
        ending="", waits={}, retrying=(), tried=frozenset(), executing=frozenset(), unread=(),
    )  # fmt: skip


def _position_to_judge(connection: Connection, task_id: str) -> Position | None:
    """Return the snapshot of a task for a dry run, or None if the task does not exist.

    A task that asks an operator whether to run its undo steps is judged by what would happen after the answer
    `again`. A dry run cannot write that answer, so it changes the snapshot as the answer would change the store.
    """
    position = read_position(connection, task_id)
    if position is None or UNDO_QUESTION not in position.history.waits:
        return position
    history = position.history
    del history.waits[UNDO_QUESTION]
    # After a cancellation, the task runs its undo steps whatever the answer is.
    if position.ending or (asking := undo_question.find(connection, task_id)) is None:
        return position
    [task] = read_tasks(connection, [task_id])
    past = Past.read(connection, task, asking.failed_run)
    dropped = past.dropped(Rewind())
    for each in dropped:
        history.outcomes.pop(each.step, None)
        history.waits[each.step] = False  # For `ctx.patched`, the task has already made this call.
    history.attempts = {step: each._replace(failures=0, pauses=0) for step, each in history.attempts.items()}
    failed = [each.step for each in dropped if each.kind == OutcomeKind.FAILURE]
    handlers = [call for call, failure in handled_in(past.reason).items() if failure not in history.outcomes]
    known = {each.name: getattr(position, each.name) for each in fields(position)}
    known["retrying"] = [*position.retrying, *failed]
    return Resumed(**known, failed_steps=failed, handlers=handlers)


def _unfit_parameters(definition: Definition, position: Position) -> Observation | None:
    if position.ending and definition.takes_context:
        return None  # The task is being undone, and its undo steps may not need the parameters.
    try:
        params = definition.defaults.applied(decode(position.params), decode(position.defaults or "{}"))
        load, history = definition.parameters.load, position.history
        has_begun = history.outcomes or history.step_spawns or history.attempts or history.waits
        if position.by_name and not has_begun:
            definition.parameters.require_resolved(decode(position.params))
        args, kwargs = reread(load if has_begun else partial(as_new, load), params)
        if definition.rate is not None:
            definition.key_of(definition.rate, args, kwargs)
    except (Unfit, InvalidValue) as error:
        return Observation(
            FindingKind.UNFIT, Judgement.UNSAFE, line=_first_line(definition), detail=str(error)
        )
    return None


def _first_line(definition: Definition) -> Line | None:
    code = OwnCode(definition.fn).code
    if code is None:
        return None
    lines = linecache.getlines(code.co_filename)[code.co_firstlineno - 1 :]
    # `co_firstlineno` points at the first decorator, so search downward for the `def` line.
    below = next((n for n, text in enumerate(lines) if text.lstrip().startswith(("def ", "async def "))), 0)
    return code.co_filename, code.co_firstlineno + below
