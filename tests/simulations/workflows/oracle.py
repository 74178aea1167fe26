"""Decides from a ledger alone whether a program has ended as if it had not been interrupted.

A fault begins with the name of its rule. SIGKILL excuses a repetition only in the last run of a task in that process, SIGTERM never.
"""

from collections import defaultdict
from collections.abc import Iterator, Sequence
from itertools import combinations, pairwise
from typing import Final

from simulations.workflows.ledger import Entry

PAUSES: Final = {"Flaky": 1, "Busy": 3, "RetryAfter": 10}
"""The least time between an error and the next call, in seconds. Functions that raise Busy have a retry policy."""

PARTS: Final = ("begun", "finished")
"""What a step publishes after its result's name."""

RATE_COUNT: Final = 2
RATE_SECONDS: Final = 4
"""The rate that the tasks and steps of a program share."""

_REASONS: Final = {
    "Flaky",
    "Busy",
    "Fatal",
    "GiveUp",
    "StepTimeout",
    "TaskFailed",
    "TimeoutError",
    "EventTimeout",
}
"""What programs fail with."""


def judge(ledger: Sequence[Entry]) -> list[str]:
    faults = list(_rate(ledger))
    for job in dict.fromkeys(entry.job for entry in ledger):
        task = _Task(job, ledger)
        for rules in (
            task.steps, task.branches, task.children, task.undos, task.exits, task.ending,
            task.bursts, task.hooks, task.notices, task.policy, task.messages, task.streams,
        ):  # fmt: skip
            faults += [f"{fault} ({job})" for fault in rules()]
    return list(dict.fromkeys(faults))


def _rate(ledger: Sequence[Entry]) -> Iterator[str]:
    """A call may begin long after its slot on a slow machine, so only those count that were certainly within one period."""
    cancelled = tuple(entry.job for entry in ledger if entry.kind == "cancel")
    # A run that undoes a task does not pay for the function.
    paid = [
        each for each in ledger if each.kind == "paid" and (each.name or not each.job.startswith(cancelled))
    ]
    for since, _ in (each.value for each in paid):
        cost = sum(
            each.value[1] for each in paid if since <= each.value[0] and each.at < since + RATE_SECONDS
        )
        if cost > RATE_COUNT:
            yield f"rate: calls that cost {cost} began within one period after {since:.2f}"


class _Task:
    """One round of one task."""

    def __init__(self, job: str, ledger: Sequence[Entry]) -> None:
        self.job, self.ledger = job, ledger
        self.entries = [entry for entry in ledger if entry.job == job]
        killed = {entry.process for entry in ledger if entry.kind == "killed"}
        self.killed_runs = {entry.process: entry.run for entry in self.of("run") if entry.process in killed}

    def of(self, *kinds: str, name: str | None = None) -> list[Entry]:
        return [entry for entry in self.entries if entry.kind in kinds and name in (None, entry.name)]

    def was_killed(self, entry: Entry) -> bool:
        return self.killed_runs.get(entry.process) == entry.run

    def was_cancelled(self, job: str) -> bool:
        return any(entry.kind == "cancel" and job.startswith(entry.job) for entry in self.ledger)

    def ends_once(self) -> bool:
        """A task that has failed because a step still hung is requeued when that returns."""
        return not (self.of("hang") and self.of("owes", "holds"))

    def awaits_hung_step(self) -> bool:
        """Whether the end that was noted is such a failure. On a slow machine, the step outlasts the patience of the undo steps."""
        return not self.ends_once() and any("is still running" in str(end.value) for end in self.of("end"))

    def timeouts(self) -> list[Entry]:
        """Timeouts that the function has not caught. Its next attempt may call the steps that they have interrupted."""
        return [entry for entry in self.of("exit") if "TimeoutError" in str(entry.value)]

    def steps(self) -> Iterator[str]:
        for name, attempts in {entry.name: entry.value for entry in self.of("call", "hang")}.items():
            yield from self.repetitions(name)
            yield from self.attempts(name, attempts)
            yield from self.results(name)

    def repetitions(self, name: str) -> Iterator[str]:
        if self.of("committed", name=name):
            yield f"repeated: {name} was called after its outcome was committed"
        for last, call in pairwise(self.of("call", "return", "raise", "saw", name=name)):
            if call.kind != "call":
                continue
            if last.kind == "saw":
                yield f"repeated: {name} was called after the function had seen its outcome"
            elif self.was_killed(last) and last.process != call.process:
                continue
            elif last.value in PAUSES:
                if call.at < last.at + PAUSES[last.value] - 0.01:
                    yield f"early: {name} was called {call.at - last.at:.2f} s after {last.value}"
            elif last.value == "CancelledError" and any(each.at <= call.at for each in self.timeouts()):
                continue
            elif last.value is not None:
                yield f"repeated: {name} was called after `{last.kind} {last.value}`, without a kill"

    def attempts(self, name: str, attempts: int) -> Iterator[str]:
        calls = self.of("call", "hang", name=name)
        ends = [entry.value for entry in self.of("return", "raise", name=name)]
        kills = len({call.process for call in calls if self.was_killed(call)})
        free = sum(end in ("RetryAfter", "CancelledError", None) for end in ends)
        if calls[0].kind == "hang":
            free += len(self.timeouts())
        # A timeout cannot interrupt a function on a thread. The error of such a cancelled call uses up no attempt.
        own = (
            each
            for each in self.of("call", "raise", "saw", "exit")
            if each.name == name or each.kind == "exit"
        )
        free += sum(
            end.value in ("Flaky", "Busy") and then.run == end.run and then in self.timeouts()
            for end, then in pairwise(own)
        )
        if len(calls) > attempts + kills + free:
            yield f"attempts: {name} has {attempts}, and was called {len(calls)} times with {kills} kills"
        failed = any(f"StepFailed: {name}: Flaky" in str(entry.value) for entry in self.of("saw", "exit"))
        if failed and calls[0].kind == "call" and ends.count("Flaky") < attempts:
            yield f"attempts: {name} has {attempts}, and failed for good after {ends.count('Flaky')}"

    def results(self, name: str) -> Iterator[str]:
        last = [entry.value for entry in self.of("return", name=name)][-1:]
        rows = [entry.value for entry in self.of("row", name=name)]
        seen = [entry.value for entry in self.of("saw", name=name) if "#" in str(entry.value)][:1]
        if seen and seen != last:
            yield f"result: {name} returned {last}, and the function saw {seen}"
        if "transaction" in name and (rows or seen) and rows != last:
            yield f"transaction: {name} returned {last}, and left the rows {rows}"

    def branches(self) -> Iterator[str]:
        first: dict[str, object] = {}
        runs = defaultdict(list)
        for entry in self.of("saw"):
            runs[entry.process, entry.run].append(entry.name)
            if first.setdefault(entry.name, entry.value) != entry.value:
                yield f"branch: {entry.name} was {first[entry.name]}, and in a later run {entry.value}"
        for (process, run), names in runs.items():
            for before, now in zip(first, names, strict=False):
                if before != now:
                    yield f"order: run {process}.{run} saw {now} where an earlier one saw {before}"
                    return

    def children(self) -> Iterator[str]:
        for entry in self.of("got"):
            if entry.name != entry.value:
                yield f"items: {entry.name} got the result of {entry.value}"
        if len({entry.value for entry in self.of("run")}) > 1 or len(self.of("end")) > 1:
            yield "spawn: the task exists more than once"
        for job in sorted(
            {entry.name for entry in self.of("spawned")} - {entry.job for entry in self.ledger}
        ):
            if not self.was_cancelled(job):
                yield f"spawn: {job} never ran"

    def bursts(self) -> Iterator[str]:
        for entry in self.of("joined"):
            runs = [each for each in self.ledger if each.kind == "run" and each.value == entry.value]
            ran = {each.job.rstrip("+") for each in runs}
            # The jobs of a burst are spawned in alphabetical order.
            if len(ran) != 1 or min(ran) < entry.name:
                yield f"debounce: the task that stands for {entry.name} ran as {sorted(ran)}"

    def all_rounds(self, *kinds: str) -> list[Entry]:
        return [
            each
            for each in self.ledger
            if each.kind in kinds and each.job.rstrip("+") == self.job.rstrip("+")
        ]

    def messages(self) -> Iterator[str]:
        for mailbox in self.of("mailbox") if self.ends_once() else ():
            had = [message for message, _ in mailbox.value]
            for entry in self.ledger:
                if entry.kind == "sent" and entry.name == mailbox.name and entry.value not in had:
                    yield f"send: {entry.value} was lost"
            texts = [message for message in had if isinstance(message, str)]
            for before, after in combinations(texts, 2):
                # A series is sent in alphabetical order.
                if before == after or (before[-2] == ":" and before[:-1] == after[:-1] and before > after):
                    yield f"send: {after} came after {before}"
            yield from self.receives([message for message, is_unread in mailbox.value if not is_unread])

    def receives(self, read: list[object]) -> Iterator[str]:
        seen = {
            (each.job, each.name): each.value for each in self.all_rounds("saw") if "receive" in each.name
        }
        got = [value for value in seen.values() if value not in (None, "EventTimeout")]
        texts = [message for message in read if isinstance(message, str)]
        for topic in sorted({str(message).partition(" ")[0] for message in got + texts}):
            taken, given = ([each for each in some if str(each).startswith(topic)] for some in (texts, got))
            # A task may be cancelled before its function has seen the last one.
            if given != (taken[: len(given)] if self.was_cancelled(self.job) else taken):
                yield f"receive: the mailbox has given out {taken}, and the function saw {given}"

    def streams(self) -> Iterator[str]:
        for stream, followed in zip(self.of("stream"), self.of("followed"), strict=True):
            if not self.ends_once():
                return
            if stream.value != followed.value:
                yield f"reader: it is left with {followed.value}, and the stream has {stream.value}"
            for job in dict.fromkeys(entry.job for entry in self.all_rounds("run")):
                own = [item for item in stream.value if item.startswith(f"{job}/")]
                yield from _Task(job, self.ledger).items(own)

    def items(self, items: list[str]) -> Iterator[str]:
        between = [item for item in items if "#" not in item]
        published = list(dict.fromkeys(entry.value for entry in self.of("publish")))
        # The last ones are lost if a task is cancelled after a kill.
        wanted = [item for item in published if item in between or not self.was_cancelled(self.job)]
        is_right = [item for item in between if item in published] == wanted and len(set(between)) == len(
            between
        )
        if not is_right and not self.timeouts():
            yield f"publish: the function has published {published}, and the stream has {between}"
        for name in dict.fromkeys(entry.name for entry in self.of("streams")):
            if self.of("hang", name=name):
                continue  # Its thread may publish at the moment when it is abandoned.
            parts = [
                item.removeprefix(f"{self.job}/") for item in items if item.startswith(f"{self.job}/{name}#")
            ]
            seen = str(next((entry.value for entry in self.of("saw", name=name)), ""))
            if "#" in seen:
                whole = [f"{seen} {part}" for part in PARTS]
            elif seen.startswith("StepFailed"):
                whole = []
            else:  # A call that was cut short keeps what it has published, since no other follows.
                whole = [f"{first.partition(' ')[0]} {part}" for first in parts[:1] for part in PARTS][
                    : len(parts)
                ]
            if parts != whole:
                yield f"publish: the function saw {name} end as {seen!r}, and the stream has {parts}"

    def hooks(self) -> Iterator[str]:
        for name in {entry.name for entry in self.of("call")}:
            entries = self.of("hook", "call", "saw", name=name)
            kinds = [entry.kind for entry in entries]
            if "saw" in kinds and "hook" in kinds[kinds.index("saw") :]:
                yield f"hook: it was entered for {name}, whose outcome the function had seen"
            if kinds.count("hook") < kinds.count("call"):
                yield f"hook: {name} was called without it"
        ended = [entry.name for entry in self.of("ended")]
        states = {entry.name for entry in self.of("ended", "end")}
        if (len(ended) > 1 or len(states) > 1) and self.ends_once():
            yield f"hook: it was told that the task has ended as {ended}"
        for entry in self.of("meta"):
            if entry.value != f"{self.job.partition('/')[0]} {self.job.count('/')}":
                yield f"meta: the program and the depth were {entry.value}"

    def notices(self) -> Iterator[str]:
        tasks = defaultdict(set)
        for entry in self.of("notice"):
            tasks[entry.name].add(entry.value)
        failures = len(tasks.pop("failure", ()))
        # Cleanup can remove a task before its end is noted.
        wrong = failures > 1 or any(failures != (end.name == "failed") for end in self.of("end", "ended"))
        if wrong and self.ends_once():
            yield f"notice: {failures} of the task's failure"
        answered = [entry.name for entry in self.of("got") if "/ask" in entry.name.removeprefix(self.job)]
        for question in {*answered, *tasks}:
            # A branch that was cancelled may ask again.
            if not tasks[question] or (len(tasks[question]) > 1 and "in_branch" not in question):
                yield f"notice: {len(tasks[question])} for the question {question}"

    def policy(self) -> Iterator[str]:
        """Of a plain task, which has no further runs for waiting or undoing."""
        for last, run in pairwise(self.of("run", "exit") if "plain" in self.job.rpartition("/")[2] else ()):
            if last.kind == "exit" and not self.was_killed(last):
                if last.value != "Busy":
                    yield f"repeated: the function was called after `exit {last.value}`, without a kill"
                elif run.at < last.at + PAUSES["Busy"] - 0.01:
                    yield f"early: the function was called {run.at - last.at:.2f} s after Busy"

    def undos(self) -> Iterator[str]:
        registered = list(dict.fromkeys(entry.name for entry in self.of("owes")))
        states = {entry.name for entry in self.of("end")}
        work = [entry.name for entry in self.of("call", "return")]
        undone = [registered.index(name) for name in work if name in registered]
        if undone and ("completed" in states or any(entry.job == f"{self.job}+" for entry in self.ledger)):
            yield "undo: the task was undone, but has completed or restarted"
        if undone != sorted(undone, reverse=True):
            yield "undo: the latest one did not run first"
        for before, name in pairwise(work):
            if "undo" in before and "undo" not in name and not name.startswith("exit"):
                yield f"undo: {name} executed after {before} had begun"
        if states & {"failed", "cancelled"} and not self.awaits_hung_step():
            earned = [entry.name for entry in self.of("earns") if not self.was_killed(entry)]
            for name in registered + earned:
                if not self.of("return", name=name) and not self.gave_up(name):
                    yield f"undo: {name} is owed, and has not finished"

    def exits(self) -> Iterator[str]:
        has_ended = self.of("end") or any(entry.job == f"{self.job}+" for entry in self.ledger)
        calls = [entry.name for entry in self.of("call")]
        for name in dict.fromkeys(entry.name for entry in self.of("holds")):
            if name in calls and f"use of {name}" in calls[calls.index(name) :]:
                yield f"exit: {name} ran before the last step of its block"
            if has_ended and not self.of("return", name=name) and not self.awaits_hung_step():
                yield f"exit: {name} has not finished"

    def gave_up(self, name: str) -> bool:
        return any(entry.value == "GiveUp" for entry in self.of("raise", name=name))

    def ending(self) -> Iterator[str]:
        for entry in self.of("saw", "exit"):
            if "unexpected" in str(entry.value):
                yield f"error: {entry.value}"
        exits = [entry.value for entry in self.of("exit")]
        for end in self.of("end"):
            if end.name == "completed":
                right = None in exits and end.value == self.job.rstrip("+")
            elif end.name == "cancelled":
                right = self.was_cancelled(self.job)
            elif end.name != "failed":
                yield f"stuck: the task is still {end.name}"
                continue
            elif end.value.startswith("UndoFailed"):
                right = self.awaits_hung_step() or any(self.gave_up(entry.name) for entry in self.of("owes"))
            else:
                right = any(exits) and end.value.partition(":")[0] in _REASONS
            if not right:
                yield f"ending: nothing explains that the task is {end.name}: {end.value}"
