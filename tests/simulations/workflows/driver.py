"""Runs a batch of programs on two worker processes, and is the world around them.

It replaces workers that have ended, emits events, answers questions, sends messages, reads streams, cancels tasks and cleans up.
"""

import json
import re
import signal
import subprocess
import sys
import time
from collections import Counter, defaultdict
from collections.abc import Mapping
from contextlib import suppress
from datetime import timedelta
from pathlib import Path
from random import Random
from typing import Any, Final

from dura import ActionRefused, Item, TaskNotFound
from dura.base.reserved_names import MESSAGE_EVENT, UNDO_QUESTION
from simulations.workflows.interpreter import Interpreter
from simulations.workflows.ledger import Entry, Ledger
from simulations.workflows.worker import ENDINGS
from support.processes import forked

_SILENCE: Final = 40
_LONGEST: Final = 300
"""Tasks count as stuck after so many seconds without an entry in any ledger, or in all."""

_EVENT: Final = re.compile(r"\d.*/(event|early)\d+")


class Batch:
    """`programs`: the sources by their names."""

    def __init__(self, interpreter: Interpreter, programs: Mapping[str, str]) -> None:
        self.tried: Counter[str] = Counter()
        self._interpreter, self._app, self._programs = interpreter, interpreter.app, programs
        self._random = Random(" ".join(programs))
        self._ledgers = {name: Ledger(interpreter.folder, name) for name in programs}
        # Each kill doubles the delay of a run's next takeover, so a batch has only a few.
        self._endings = self._random.sample(ENDINGS, min(len(ENDINGS), len(programs) // 6))
        self._workers: list[subprocess.Popen[bytes]] = []
        self._cancels: dict[str, tuple[str, int]] = {}
        """The task of a program, and the size of its ledger at which it is cancelled."""
        self._due: dict[str, float] = {}
        self._emitted: set[str] = set()
        self._sent: Counter[str] = Counter()
        """By the event that receives wait for."""
        self._followed: dict[str, list[Item[Any]]] = defaultdict(list)
        """All that the reader of a task's stream has got, with the resets."""
        self._ended = {task["task_id"] for task in interpreter.select("SELECT task_id FROM tasks")}

    def run(self) -> dict[str, list[Entry]]:
        """Returns the ledgers."""
        with self._app.transaction() as tx:
            tx.execute("CREATE TABLE program_rows (job TEXT, step TEXT, result TEXT)")
        for name, source in self._programs.items():
            self._spawn(name, source)
        try:
            self._disturb()
            self._note_exits()
        finally:
            for worker in self._workers:
                worker.kill()
                worker.communicate()
        self._note_ends(give_up=True)
        with self._app.transaction() as tx:
            for job, step, result in tx.execute("SELECT * FROM program_rows"):
                self._interpreter.write(Entry("row", step, result, job))
            tx.execute("DROP TABLE program_rows")
        return {name: ledger.read() for name, ledger in self._ledgers.items()}

    def _spawn(self, name: str, source: str) -> None:
        job, random = f"{name}/main", Random(name)
        (self._interpreter.folder / f"{name}.py").write_text(source)
        self._ledgers[name].file.touch()
        handle = self._interpreter.task(job).options(meta={"program": name}).spawn(job)
        if random.random() < 0.2:
            self._cancels[name] = handle.task_id, random.randrange(2000)
        self._emit([f"{job}/{event}" for event in sorted(set(re.findall(r"early\d+", source)))])

    def _disturb(self) -> None:
        began = changed = time.monotonic()
        sizes: dict[str, int] = {}
        while self._note_ends() and time.monotonic() < min(changed + _SILENCE, began + _LONGEST):
            if self._random.random() < 0.1:
                self.tried["tasks cleaned up meanwhile"] += self._app.engine.cleanup(timedelta(seconds=5))
            before, sizes = sizes, {name: each.file.stat().st_size for name, each in self._ledgers.items()}
            if sizes != before:
                changed = time.monotonic()
            self._replace_workers()
            self._cancel(sizes)
            self._end_waits()
            self._send_messages()
            self._follow_streams()
            # Idle workers wait by the machine's clock. A commit makes them look at the store's.
            self._app.engine.set_state(namespace="programs", key="now", value=self._interpreter.seconds())
            time.sleep(0.05)

    def _note_ends(self, *, give_up: bool = False) -> bool:
        """Write down how tasks have ended, before cleanup removes them. Returns whether any is live."""
        live = False
        for task in self._interpreter.select(
            "SELECT t.task_id, params, t.state, terminal_at, completed_payload, failure_reason, unfit, has_items "
            "FROM tasks t JOIN runs r ON r.run_id = t.last_attempt_run"
        ):
            if task["terminal_at"] is None:
                live = True
                if not give_up:
                    continue
                self._app.engine.cancel_task(task["task_id"], undo=False, children=False)
            if task["task_id"] not in self._ended:
                self._ended.add(task["task_id"])
                value = task["unfit"] or json.loads(task["completed_payload"] or "null")
                if task["state"] == "failed":
                    value = "{type}: {message}".format_map(json.loads(task["failure_reason"]))
                if job := json.loads(task["params"]).get("job"):  # A notice has none.
                    self._interpreter.write(Entry("end", task["state"], value, job))
                    self._note_conversation(task["task_id"], job, has_items=task["has_items"])
        return live

    def _note_conversation(self, task_id: str, job: str, *, has_items: bool) -> None:
        write = self._interpreter.write
        rows = self._interpreter.select(
            f"SELECT value, read_at FROM dura_messages WHERE task_id = '{task_id}' ORDER BY number"
        )
        write(
            Entry("mailbox", task_id, [[json.loads(row["value"]), not row["read_at"]] for row in rows], job)
        )
        fresh, kept = [], list[Item[Any]]()
        if has_items:
            fresh = list(self._interpreter.handle(task_id).stream(follow=False))
            for item in self._follow(task_id):
                kept = [each for each in kept if not item.withdraws(each)] if item.reset else [*kept, item]
                self.tried["resets of streams"] += item.reset
        write(Entry("stream", "", [item.value for item in fresh if not item.reset], job))
        write(Entry("followed", "", [item.value for item in kept], job))
        self.tried["messages sent"] += len(rows)

    def _follow_streams(self) -> None:
        for task in self._interpreter.select(
            "SELECT task_id FROM tasks WHERE has_items = 1 AND state = 'running'"
        ):
            self._follow(task["task_id"])

    def _follow(self, task_id: str) -> list[Item[Any]]:
        items = self._followed[task_id]
        items += self._interpreter.handle(task_id).stream(
            after=items[-1].number if items else 0, follow=False
        )
        return items

    def _send_messages(self) -> None:
        """To receives that find none: sometimes more than they need, twice, or of a wrong type."""
        for wait in self._interpreter.select(
            f"""
            SELECT DISTINCT w.event_name, t.task_id, t.params FROM waits w JOIN tasks t ON t.task_id = w.task_id
            WHERE w.event_name LIKE '{MESSAGE_EVENT}%' AND NOT EXISTS (
                SELECT 1 FROM dura_messages m WHERE m.task_id = w.task_id AND m.read_at IS NULL AND w.event_name LIKE '%/' || m.topic)
            """
        ):
            event, job = wait["event_name"], json.loads(wait["params"])["job"]
            topic, handle = event.rpartition("/")[2], self._interpreter.handle(wait["task_id"])
            name = f"{topic} {job}/world{self._sent[event]}"
            if self._is_due(name):
                self._sent[event] += 1
                random = Random(name)
                messages: list[object] = [
                    f"{name}:{letter}" for letter in random.choice(["a", "aa", "ab", "abc"])
                ]
                if topic == "mixed":
                    messages.insert(random.randint(0, 1), self._sent[event])
                with suppress(ActionRefused):  # Too late.
                    for message in messages:
                        handle.send(message, topic=topic, key=str(message))
                        self._interpreter.write(Entry("sent", handle.task_id, message, job))

    def _replace_workers(self) -> None:
        self._note_exits()
        interpreter = self._interpreter
        while len(self._workers) < 2:
            ending = self._endings.pop() if self._endings else "never"
            entries = self._random.randint(1, 10 * len(self._programs))
            arguments = interpreter.store, interpreter.folder, interpreter.began, ending, entries
            command = [sys.executable, str(Path(__file__).with_name("worker.py")), *map(str, arguments)]
            self._workers.append(forked.Popen(command, stdin=subprocess.PIPE))

    def _note_exits(self) -> None:
        for worker in [worker for worker in self._workers if worker.poll() is not None]:
            self._workers.remove(worker)
            worker.communicate()
            assert worker.returncode in (0, -signal.SIGKILL), f"a worker has exited with {worker.returncode}"
            kind = "killed" if worker.returncode else "drained"
            self.tried[f"processes {kind}"] += 1
            for name in self._programs:
                self._interpreter.write(Entry(kind, job=name, process=worker.pid))

    def _cancel(self, sizes: Mapping[str, int]) -> None:
        for name, (task_id, size) in list(self._cancels.items()):
            if sizes[name] >= size and task_id not in self._ended:
                del self._cancels[name]
                self._interpreter.write(Entry("cancel", job=f"{name}/main"))
                with suppress(TaskNotFound):
                    self._app.engine.cancel_task(task_id)
                self.tried["programs cancelled"] += 1

    def _end_waits(self) -> None:
        for wait in self._interpreter.select("SELECT event_name FROM waits"):
            if _EVENT.fullmatch(wait["event_name"]):
                self._is_due(wait["event_name"])
        # Also those that nobody waits for any more.
        events = [name for name in self._due if _EVENT.fullmatch(name) and name not in self._emitted]
        self._emit(list(filter(self._is_due, events)))
        for question in self._app.engine.open_questions():
            if self._is_due(question.question):
                # A timeout that the program does not catch is an accident, so dura asks before it undoes the task.
                answer = "fail" if question.step == UNDO_QUESTION else question.question
                with suppress(ActionRefused, TaskNotFound):  # Too late.
                    self._app.answer(question.task_id, answer, question=question)

    def _is_due(self, name: str) -> bool:
        """Whether an event, answer or message should come. Its delay begins with the first call."""
        now = self._interpreter.seconds()
        if name not in self._due:
            self._due[name] = now + Random(name).choice([0, 0, 0, 5, 20])
        return self._due[name] <= now

    def _emit(self, events: list[str]) -> None:
        """All at the same time."""
        if events:
            self._emitted.update(events)
            with self._app.transaction() as tx:
                for event in self._random.sample(events, len(events)):
                    tx.emit(event, event)
