"""Commands that change tasks, events and state. They act through the engine, which writes each action to the audit.

An action on a task is compared with what the command saw when it looked the task up: one that has moved on is refused.
"""

from __future__ import annotations

import sys
from argparse import Namespace
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import asdict, dataclass, replace
from typing import TYPE_CHECKING, Any, Final

from dura.actor import write_objection
from dura.cli.exits import CommandFailed, Exit
from dura.cli.find import Found, find_task
from dura.cli.input import read_value
from dura.cli.output import abandon_result, ask, complain, is_terminal, note, say, say_json
from dura.cli.show import open_monitor
from dura.display import number, of_limit, plural, printable, short_id
from dura.errors import InvalidRunState, StoreError, TaskCancelledError, TaskNotFound
from dura.monitor import Monitor
from dura.presentation.documents import document
from dura.presentation.steps import after_requeue
from dura.presentation.text import ago, countdown, who_paused
from dura.records import BulkAction, Want
from dura.reserved import ANSWER
from dura.states import TERMINAL, State

if TYPE_CHECKING:
    from dura.engine import DurableEngine

_REFUSALS: Final = (InvalidRunState, TaskCancelledError, TaskNotFound)
_MOST_NAMED: Final = 20
"""Woken tasks that are listed."""


def require_permission(args: Namespace) -> None:
    """Refuse at once if this user may not write the store, before anything is read or asked."""
    if (objection := write_objection(args.path)) is not None:
        raise StoreError(f"{objection} Nothing was done.", path=args.path)


@contextmanager
def open_engine(args: Namespace, *, writes: bool = True) -> Iterator[DurableEngine]:
    """The engine on an existing store of this version, closed at the end; checks for permission if it `writes`."""
    if writes:
        require_permission(args)
    # Loaded here, since commands that only show something do not need it.
    from dura.engine import DurableEngine

    engine = DurableEngine(
        args.address, busy_timeout_ms=int(args.lock_timeout * 1000), create=False, upgrade=False
    )
    try:
        yield engine
    finally:
        engine.close()


# --- tasks ------------------------------------------------------------------------------------------------------------


@dataclass(frozen=True, slots=True, kw_only=True)
class Outcome:
    """How an action on one task ended."""

    target: str
    """As given on the command line."""
    done: bool
    message: str
    task_id: str | None = None
    name: str | None = None
    run_id: str | None = None
    """The task's latest run after the action."""
    attempt: int | None = None
    before: str | None = None
    """The task's state before the action."""
    lease_ends_at: str | None = None


Action = Callable[["DurableEngine", Found, dict[str, Any]], dict[str, Any]]
"""Acts on one task; its last argument says who acts and why. Returns the fields of `Outcome` that it knows."""


def extend(args: Namespace) -> Exit:
    """Let leases end later."""

    def act(engine: DurableEngine, found: Found, by: dict[str, Any]) -> dict[str, Any]:
        seconds = args.by if args.until is None else (args.until - engine.now()).total_seconds()
        if seconds <= 0:
            raise CommandFailed(f"--until must be later than now: {args.until.isoformat()}", Exit.USAGE)
        token = found.task.claim_token if found.claim_token is None else found.claim_token
        ends_at = engine.extend_claim(run_id=found.run_id, by_secs=seconds, seen_claim_token=token, **by)
        how = "already ends later than that," if ends_at == found.task.due_at else "now ends"
        return {
            "message": f"the lease of {_title(found)} {how} in {countdown(ends_at, engine.now())}",
            "lease_ends_at": ends_at.isoformat(timespec="microseconds"),
        }

    return _act_on_tasks(args, "extend", act)


def requeue(args: Namespace) -> Exit:
    """Give failed or cancelled tasks a new attempt."""
    kept = "every finished step is kept"
    if args.from_scratch:
        kept = "every step runs again"
    elif args.from_step is not None:
        kept = f"step {args.from_step!r} and those after it run again"

    def act(engine: DurableEngine, found: Found, by: dict[str, Any]) -> dict[str, Any]:
        ref = engine.requeue_task(
            found.task.task_id,
            keep_checkpoints=not args.from_scratch,
            from_step=args.from_step,
            seen_run_id=found.run_id,
            **by,
        )
        message = f"requeued {_title(found)}: attempt {ref.attempt} is pending, {kept}"
        if ref.created:
            message = (
                f"the steps of {_title(found)} were undone, so it starts from scratch as task {ref.task_id}"
            )
        elif found.task.undo is not None:
            message = f"requeued {_title(found)}: attempt {ref.attempt} {after_requeue(found.task.undo)}"
        return {"message": message, "run_id": ref.run_id, "attempt": ref.attempt}

    return _act_on_tasks(args, "requeue", act)


def cancel(args: Namespace) -> Exit:
    """Cancel live tasks."""

    def act(engine: DurableEngine, found: Found, by: dict[str, Any]) -> dict[str, Any]:
        task = found.task
        engine.cancel_task(
            task.task_id,
            seen_run_id=found.run_id,
            seen_claim_token=found.claim_token,
            undo=not args.no_undo,
            children=not args.keep_children,
            **by,
        )
        notice = "; its handler is stopped at its next call" if task.state == State.RUNNING else ""
        if not args.no_undo and engine.get_task(task.task_id).state not in TERMINAL:
            return {"message": f"{_title(found)} undoes its steps, then it is cancelled{notice}"}
        return {"message": f"cancelled {_title(found)}, which was {task.state}{notice}"}

    return _act_on_tasks(args, "cancel", act)


def wake(args: Namespace) -> Exit:
    """Make delayed, backed-off or deferred tasks due now."""

    def act(engine: DurableEngine, found: Found, by: dict[str, Any]) -> dict[str, Any]:
        ref = engine.wake_task(found.task.task_id, seen_run_id=found.run_id, **by)
        return {"message": f"woke {_title(found)}: it is due now", "attempt": ref.attempt}

    return _act_on_tasks(args, "wake", act)


def release(args: Namespace) -> Exit:
    """Take running tasks away from their workers."""

    def act(engine: DurableEngine, found: Found, by: dict[str, Any]) -> dict[str, Any]:
        token = found.task.claim_token if found.claim_token is None else found.claim_token
        engine.release_task(found.task.task_id, seen_run_id=found.run_id, seen_claim_token=token, **by)
        return {"message": f"released {_title(found)}: another worker can take it over"}

    return _act_on_tasks(args, "release", act)


def _act_on_tasks(args: Namespace, name: str, act: Action) -> Exit:
    """Act on one task after the other, and report each."""
    outcomes: list[Outcome] = []
    try:
        with open_engine(args) as engine, open_monitor(args) as monitor:
            targets = _find_targets(monitor, name, args.ids, outcomes)
            _confirm(args, name, list(targets.values()))
            bulk = None
            if len(targets) > 1:
                about = f"{plural(len(targets), 'task')} named on the command line"
                bulk = BulkAction(actor=args.actor, reason=args.reason, about=about, total=len(targets))
            for target, found in targets.items():
                by = {"actor": args.actor, "reason": args.reason} if bulk is None else {"actor": bulk}
                outcome = _act_on_task(engine, name, target, found, act, by)
                if bulk is not None:
                    changed, refused = bulk.changed + outcome.done, bulk.refused + (not outcome.done)
                    bulk = replace(bulk, changed=changed, refused=refused)
                outcomes.append(outcome)
                _report(outcome, json=args.json)
            if bulk is not None:
                engine.end_bulk(bulk, name)
    finally:
        if args.json and outcomes:
            say_json({"action": name, "outcomes": [asdict(outcome) for outcome in outcomes]})
    return Exit.DONE if all(outcome.done for outcome in outcomes) else Exit.NOT_DONE


def _find_targets(monitor: Monitor, name: str, ids: list[str], outcomes: list[Outcome]) -> dict[str, Found]:
    """Each task once, by the argument that names it. Arguments that name none, or several, get their outcome here."""
    targets: dict[str, Found] = {}
    known = set()
    for part in ids:
        try:
            found = find_task(monitor, part)
        except CommandFailed as failure:
            if failure.exit_code is Exit.USAGE:
                raise
            complain(str(failure))
            outcomes.append(Outcome(target=part, done=False, message=str(failure)))
            continue
        if found.claim_token is not None and name not in ("extend", "cancel", "release"):
            raise CommandFailed(f"{part!r} names a claim: {name} takes a task or a run", Exit.USAGE)
        if found.task.task_id not in known:
            targets[part] = found
        known.add(found.task.task_id)
    return targets


def _act_on_task(
    engine: DurableEngine, name: str, target: str, found: Found, act: Action, by: dict[str, Any]
) -> Outcome:
    task = found.task
    outcome = Outcome(
        target=target,
        done=True,
        message="",
        task_id=task.task_id,
        name=task.name,
        run_id=task.run_id,
        attempt=task.attempts,
        before=task.state,
    )
    try:
        return replace(outcome, **act(engine, found, by))
    except _REFUSALS as error:
        message = str(error)
        if task.task_id not in message:
            # The engine names the run, but the user gave a part of the task's id.
            doing = "" if message.startswith("cannot ") else f"cannot {name} "
            message = f"{doing}{_title(found)}: {message}"
        return replace(outcome, done=False, message=message)


def _report(outcome: Outcome, *, json: bool) -> None:
    if not outcome.done:
        complain(outcome.message)
    elif not json:
        try:
            say(printable(outcome.message))
        except BrokenPipeError:
            # The reader has left, but the other tasks are still to be acted on.
            abandon_result()


def _title(found: Found) -> str:
    return f"{found.task.name} {found.task.task_id}"


def _confirm(args: Namespace, name: str, targets: list[Found]) -> None:
    """Ask before several tasks are cancelled, requeued or released from a terminal."""
    if (
        name not in ("cancel", "requeue", "release")
        or args.yes
        or len(targets) < 2
        or not is_terminal(sys.stdin)
    ):
        return
    for task in (found.task for found in targets):
        attempt = of_limit(task.attempts, task.max_attempts)
        note(f"  {short_id(task.task_id)}  {task.state:<9}  attempt {attempt}  {task.name}")
    if ask(f"{name} these {plural(len(targets), 'task')}? [y/N] ").lower() not in ("y", "yes"):
        raise CommandFailed(f"nothing was done: {name} was not confirmed")


# --- queues -----------------------------------------------------------------------------------------------------------


def schedule(args: Namespace) -> Exit:
    """Pause, resume, run or delete a schedule."""
    by = {"actor": args.actor, "reason": args.reason}
    changed, task_id = True, None
    with open_engine(args) as engine:
        if args.action == "pause":
            changed, done = engine.pause_schedule(args.name, **by), "paused"
        elif args.action == "resume":
            changed, done = engine.resume_schedule(args.name, **by), "resumed"
        elif args.action == "run":
            task_id = engine.run_schedule(args.name, **by).task_id
            done = f"spawned task {task_id} of"
        else:
            engine.delete_schedule(args.name, **by)
            done = "deleted"
    if args.json:
        say_json(document(schedule=args.name, changed=changed, task_id=task_id))
    elif changed:
        say(f"{done} schedule {args.name!r}")
    if not changed:
        how = "was paused before" if args.action == "pause" else "is not paused"
        complain(f"schedule {args.name!r} {how}. Nothing changed.")
    return Exit.DONE if changed else Exit.NOT_DONE


def pause(args: Namespace) -> Exit:
    """Pause a queue."""
    with open_engine(args) as engine:
        changed = engine.pause_queue(args.queue, actor=args.actor, reason=args.reason)
    return _report_queue(args, "paused", changed=changed)


def resume(args: Namespace) -> Exit:
    """Resume a paused queue."""
    with open_engine(args) as engine:
        changed = engine.resume_queue(args.queue, actor=args.actor, reason=args.reason)
    return _report_queue(args, "resumed", changed=changed)


def _report_queue(args: Namespace, done: str, *, changed: bool) -> Exit:
    """Say what became of the queue, and of its tasks."""
    with open_monitor(args) as monitor:
        snapshot = monitor.snapshot(Want())
    paused = next((queue for queue in snapshot.paused if queue.queue == args.queue), None)
    tasks = Counter[str]()
    for row in snapshot.counts:
        if row.queue == args.queue:
            tasks[row.state] += row.count
    waiting, running = tasks[State.PENDING], tasks[State.RUNNING]
    if args.json:
        say_json(document(queue=args.queue, changed=changed, paused=paused, pending=waiting, running=running))
    if not changed:
        since = "" if paused is None else f", {who_paused(paused, snapshot.taken_at)}"
        how = f"was paused before{since}" if done == "paused" else "is not paused"
        complain(f"queue {args.queue!r} {how}. Nothing changed.")
    elif not args.json:
        others = f"{plural(waiting, 'task')} pending, {number(running)} running"
        say(f"{done} queue {printable(args.queue)}: {others}")
    if not tasks:
        names = sorted({row.queue for row in snapshot.counts})
        note(f"note: this queue has no tasks. Queues with tasks: {', '.join(names) or 'none'}")
    return Exit.DONE if changed else Exit.NOT_DONE


# --- events and state -------------------------------------------------------------------------------------------------


def emit(args: Namespace) -> Exit:
    """Emit an event."""
    if args.event.startswith(ANSWER):
        raise CommandFailed(
            f"{args.event!r} is the event of an answer. Use `dura answer`, which checks the answer.\n"
            "`dura questions` lists the tasks that ask.",
            Exit.USAGE,
        )
    require_permission(args)
    payload = read_value("payload", args.payload, args.payload_file)
    with open_engine(args) as engine:
        emitted = engine.emit_event(
            event_name=args.event, payload=payload, actor=args.actor, reason=args.reason, seen_run_id=args.run
        )
    if args.json:
        say_json(document(emitted))
    if not emitted.first:
        complain(
            f"event {args.event!r} was emitted before{_when(args)}; nothing changed.\n"
            "A name can be emitted once: use another name for a new event."
        )
        return Exit.NOT_DONE
    if not args.json:
        woken = (
            f"woke {plural(len(emitted.woken), 'task')}:" if emitted.woken else "no task was waiting for it"
        )
        say(f"emitted {printable(emitted.event_name)}; {woken}")
        for task_id in emitted.woken[:_MOST_NAMED]:
            say(f"  {printable(task_id)}")
        if len(emitted.woken) > _MOST_NAMED:
            say(f"  and {number(len(emitted.woken) - _MOST_NAMED)} more")
    return Exit.DONE


def _when(args: Namespace) -> str:
    with open_monitor(args) as monitor:
        snapshot = monitor.snapshot(Want(event=args.event))
    if snapshot.event is None:
        return ""
    by = f" by {snapshot.event.emitted_by}" if snapshot.event.emitted_by else ""
    return f", {ago(snapshot.event.emitted_at, snapshot.taken_at)} ago{by}"


def set_state(args: Namespace) -> Exit:
    """Set a key."""
    require_permission(args)
    value = read_value("value", args.value, args.value_file)
    with open_engine(args) as engine:
        engine.set_state(value=value, **_key(args))
    return _report_key(args, "set")


def delete_state(args: Namespace) -> Exit:
    """Delete a key."""
    with open_engine(args) as engine:
        existed = engine.delete_state(**_key(args))
    if not existed:
        raise CommandFailed(
            f"{args.path} has no state {f'{args.namespace}/{args.key}'!r}: nothing was deleted"
        )
    return _report_key(args, "deleted")


def _key(args: Namespace) -> dict[str, Any]:
    names = ("namespace", "key", "actor", "reason", "seen_at")
    return {name: getattr(args, name) for name in names}


def _report_key(args: Namespace, done: str) -> Exit:
    if args.json:
        say_json({"namespace": args.namespace, "key": args.key, "done": done})
    else:
        say(f"{done} {printable(f'{args.namespace}/{args.key}')}")
    return Exit.DONE
