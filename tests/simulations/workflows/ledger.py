"""What a program has done and seen, in a file outside the store, to which all processes append."""

import json
from contextlib import suppress
from pathlib import Path
from typing import Any, NamedTuple


class Entry(NamedTuple):
    """A line of a ledger.

    | Kind | Name | Value | Meaning |
    | --- | --- | --- | --- |
    | run | | task id | The function starts from the top. |
    | saw | call | outcome | The function has seen the outcome of a call, or of a race. |
    | got | item | result | Children, events and answers echo what they were asked, so the two must be equal. |
    | spawned | job | | The function was told that this child exists. |
    | owes | undo | | The function has registered an undo step. |
    | exit | | error or None | The function has raised or returned. |
    | call | step | attempts | The function of a step begins. |
    | hang | step | attempts | The same, if it will exceed its timeout. Its thread may write this late. |
    | committed | step | | The store already had the step's outcome at that call. |
    | return | step | result | The function of a step returns; None if a poll has no answer yet. |
    | raise | step | error | It raises an exception, which is CancelledError if it is interrupted. |
    | earns | undo | | It has had an effect, whose undo the next line of the program registers. |
    | hook | step | | The hook around the function of a step is entered. |
    | meta | | program, depth | The metadata that the hook around the run has seen. Each spawn's hook adds one to the depth. |
    | paid | | time, cost | The function of a task or step with the program's rate begins. It got its slot after that time. |
    | joined | job | task id | The function was told which task stands for this debounced spawn. |
    | sent | task id | message | That task's mailbox has taken a message: `TOPIC JOB/CALL`, or a number, which fits no receive. |
    | publish | | item | The function publishes between its steps. |
    | streams | step | | The function of a step publishes, when it begins and before it returns. |
    | mailbox | task id | messages | The messages that the task has had in the end, in order, each with whether it is unread. |
    | stream | | items | What a new reader gets in the end. Those of steps are `JOB/RESULT PART`. |
    | followed | | items | What a reader is left with that has read all along, and has obeyed the resets. |
    | notice | question or `failure` | task id | The task of a notice about this job runs. |
    | ended | state | | The hook after the end of the task is called. |
    | killed | | | The process has died of SIGKILL. |
    | drained | | | The process has ended after SIGTERM. |
    | cancel | | | The task is about to be cancelled, with its children. |
    | row | step | result | A transaction has left this row in the application's table. |
    | end | state | result or error | What the store says about the task in the end. |
    """

    kind: str
    name: str = ""
    value: Any = None
    job: str = ""
    """The task, by its place in the program: `7.0/main/child3:a`. A restart appends `+`."""
    process: int = 0
    run: int = 0
    """Counts the runs of the process."""
    at: float = 0
    """Seconds on the store's clock."""

    def __str__(self) -> str:
        value = "" if self.value is None else self.value
        return f"{self.at:8.2f}  {self.process}.{self.run:<4} {self.job:<28} {self.kind} {self.name} {value}"


class Ledger:
    """The ledger of the program that a job belongs to."""

    def __init__(self, folder: Path, job: str) -> None:
        self.file = folder / f"{job.partition('/')[0]}.ledger"

    def write(self, entry: Entry) -> None:
        with self.file.open("ab", buffering=0) as file:
            file.write(f"\n{json.dumps(entry)}".encode())

    def read(self, kind: str = "") -> list[Entry]:
        entries = []
        for line in self.file.read_text().splitlines():
            if line.startswith(f'["{kind}'):
                with suppress(json.JSONDecodeError):  # A kill can cut a write short.
                    entries.append(Entry(*json.loads(line)))
        return entries
