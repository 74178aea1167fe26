"""Every way to open a store, for reading and for writing, and what it may do if the file is damaged, locked or missing.

It works, or it reports which file is at fault: by an error that names it, an exit code with a line or two, or a reason on the
monitor's screen. It never raises another exception. An entry point that reads changes no file.
"""

import io
from collections.abc import Callable
from contextlib import closing, redirect_stderr, redirect_stdout
from datetime import timedelta
from pathlib import Path
from queue import Queue
from typing import Any, Final

from dura import DurableEngine, EngineError, StoreError
from dura.base.clock import system_clock
from dura.cli import main as dura_main
from dura.monitor import Monitor
from dura.records import AuditQuery, FailureKey, TaskQuery, Want
from dura_tui.background_reader import Feed, ReadFailed, SnapshotArrived
from dura_tui.cli import main as tui_main
from support.stores.clocks import ManualClock

EVERYTHING: Final = Want(
    leases=20, sleepers=20, awaited=20, events=20, event="rates:today", waiting=True, approvals=20, template="approved:1",
    failures=20, failure_groups="step", failed_tasks=FailureKey(by="error", key="ValueError"), workers=True, queues=True, schedules=True,
    throughput=True, tasks=TaskQuery(sort="due"), namespaces=True, namespace="poller", audit=20, audit_query=AuditQuery(),
    other_arguments=True,
)  # fmt: skip


class WrongAnswerError(AssertionError):
    """An entry point failed without saying which file is at fault."""


def told(answer: str | StoreError, path: Path) -> str:
    """An answer that is no success, which has to name the file: of what kind it is, and what it says."""
    kind = "a reason" if isinstance(answer, str) else type(answer).__name__
    if str(path) not in str(answer):
        raise WrongAnswerError(f"the answer does not name the file: {answer}")
    return f"{kind}: {answer}"


def snapshot(path: Path, known: str) -> str:
    """Look through the monitor at everything there is. Returns how it ended."""
    try:
        with Monitor(path) as monitor:
            monitor.snapshot(EVERYTHING)
            monitor.snapshot(
                Want(task_id=known, failure_groups="error", tasks=TaskQuery(sort="name", text="o"))
            )
            monitor.changed()
            monitor.find_tasks(known[-6:])
    except StoreError as error:
        return told(error, path)
    return "answered"


def _program(main: Callable[[list[str]], int], arguments: list[str], path: Path, wrong: int) -> str:
    out, err = io.StringIO(), io.StringIO()
    with redirect_stdout(out), redirect_stderr(err):
        code = main(arguments)
    said = err.getvalue()
    if "Traceback" in said + out.getvalue() and code != 0:
        raise WrongAnswerError(f"{arguments}: {said}")
    if code == wrong:
        told(said, path)
    elif code and not said + out.getvalue():
        raise WrongAnswerError(f"{arguments} ended with {code} and no word")
    return f"exit {int(code)}: {said}" if code else "exit 0"


_COMMANDS: Final = (
    ["status"], ["tasks"], ["task", "ID"], ["leases"], ["sleeping"], ["events"], ["state"], ["state", "poller"], ["audit"],
    ["tasks", "--state", "failed", "--sort", "name"],
)  # fmt: skip


def reading_command(number: int) -> Callable[[Path, str], str]:
    """`dura` with one of the commands that read."""
    command, *rest = _COMMANDS[number % len(_COMMANDS)]
    form = ["--json"] if number // len(_COMMANDS) % 2 else []

    def look(path: Path, known: str) -> str:
        return _program(
            dura_main,
            [command, str(path), *(known if word == "ID" else word for word in rest), *form],
            path,
            3,
        )

    return look


def once(path: Path, known: str) -> str:
    """`dura-tui --once`."""
    return _program(tui_main, ["--once", str(path)], path, 1)


def once_as_json(path: Path, known: str) -> str:
    """`dura-tui --json`."""
    return _program(tui_main, ["--json", str(path)], path, 1)


def feed(path: Path, known: str) -> str:
    """What the monitor's screen would be told."""
    posted: Queue[Any] = Queue()
    reading = Feed(lambda: Monitor(path), posted.put, refresh=0.1, clock=system_clock)
    reading.want(EVERYTHING)
    reading.start()
    try:
        message = posted.get(timeout=60)
    finally:
        reading.stop()
    if isinstance(message, ReadFailed):
        return told(message.reason, path)
    if not isinstance(message, SnapshotArrived):
        raise WrongAnswerError(f"the feed posted {message!r}")
    return "answered"


def engine(path: Path, known: str) -> str:
    """Open the store for work and make calls of every kind."""
    clock = ManualClock()
    try:
        opened = DurableEngine(path, clock=clock, create=False, busy_timeout_ms=300, synchronous="NORMAL")
    except StoreError as error:
        return told(error, path)
    refused: list[str] = []
    with closing(opened):
        calls: tuple[Callable[[], object], ...] = (
            lambda: opened.get_task(known),
            opened.task_counts_by_name_and_state,
            opened.ready_run_count,
            opened.seconds_until_due,
            lambda: opened.recent_failures(limit=50),
            lambda: opened.list_state("poller"),
            lambda: opened.spawn_task(name="new", params={"n": 1}, idempotency_key="charge:ord_1"),
            lambda: opened.emit_event(event_name="approved:ord_1", payload=1),
            lambda: _work(opened),
            lambda: opened.requeue_task(known),
            lambda: opened.set_state(namespace="poller", key="cursor", value=2),
            lambda: opened.update_state(namespace="poller", key="cursor", fn=lambda value: [value]),
            lambda: opened.cancel_duplicate_tasks("remind"),
            lambda: opened.cleanup(timedelta(0)),
            opened.check,
        )
        for call in calls:
            try:
                call()
            except StoreError as error:
                refused.append(told(error, path))
            except EngineError as error:
                refused.append(type(error).__name__)
    return f"worked in part: {refused}" if refused else "worked"


def _work(opened: DurableEngine) -> None:
    for _ in range(3):
        task = opened.claim_task(worker_id="w", timeout_secs=5)
        if task is None:
            return
        opened.checkpoint(task_id=task.task_id, step_name="s", fn=lambda: 1, owner_run_id=task.run_id)
        opened.extend_claim(run_id=task.run_id, by_secs=5)
        opened.get_checkpoint(task_id=task.task_id, step_name="charge")
        if task.attempt != 2:
            opened.complete_run(run_id=task.run_id, result=1, claim_token=task.claim_token)
        else:
            opened.fail_run(run_id=task.run_id, reason={"type": "E"}, claim_token=task.claim_token)


def writing_command(number: int) -> Callable[[Path, str], str]:
    """`dura` with one of the commands that write."""
    commands = (
        ["check"], ["check", "--repair"], ["emit", "approved:ord_1"], ["cancel", "ID"], ["requeue", "ID"],
        ["wake", "ID"], ["extend", "ID", "--by", "5"], ["cleanup", "--older-than", "0"], ["upgrade", "--compact"],
    )  # fmt: skip
    command, *rest = commands[number % len(commands)]

    def act(path: Path, known: str) -> str:
        arguments = [
            command,
            str(path),
            *(known if word == "ID" else word for word in rest),
            "--lock-timeout",
            "300ms",
        ]
        return _program(dura_main, arguments, path, 3)

    act.__name__ = command
    return act


EntryPoint = Callable[[Path, str], str]
"""Given the store and the id of a task in it; says how it ended."""


def readers(number: int) -> tuple[EntryPoint, ...]:
    """Return every entry point that reads, starting with another one for each number."""
    entries = (
        snapshot, reading_command(number // 8), snapshot, feed, snapshot, reading_command(number // 8 + 4), once,
        once_as_json,
    )  # fmt: skip
    place = number % len(entries)
    return tuple(dict.fromkeys((*entries[place:], *entries[:place])))


def writer(number: int) -> EntryPoint:
    """Return an entry point that writes."""
    return engine if number % 3 else writing_command(number // 3)
