"""Describes a new call that changed code makes ahead of a finished one, and the two ways to correct the code.

Only a person knows whether the new call is the finished one under another name. The log, the commands and the
monitor all ask that question, and take their words from here.
"""

import json
from enum import StrEnum
from typing import Final, NamedTuple

from dura.base.runtime.lazy_dataclass import dataclass

DANGER: Final = "▲ RUNS THE STEP"
"""The mark of the cure that can repeat an effect."""


class CallKind(StrEnum):
    """What the new call is."""

    STEP = "step"
    UNDO_STEP = "undo_step"
    SPAWN = "spawn"
    """A spawn or a send, which has the arguments of the finished one."""


class Cure(NamedTuple):
    """A correction of the code."""

    change: str
    """What to write or to do."""
    option: str
    """The part of `change` that matters."""
    effect: str
    hint: str = ""


@dataclass(frozen=True, kw_only=True, slots=True)
class CodeChange:
    """The call at which a worker has stopped a task, because the call may repeat a finished one."""

    kind: CallKind
    called: str
    """The name of the new call."""
    finished: str
    """The name of the finished call that the code has not reached."""
    scope: str = ""
    """The prefix that `ctx.scope` has added to `called`."""

    def what(self) -> str:
        """Say what the code does."""
        calls = f"calls the new step {self.called!r} ahead of"
        if self.kind is CallKind.SPAWN:
            calls = f"calls {self.called!r} with the arguments of"
        finished = f"{self.finished!r}, which this task has finished"
        return f"the code has changed or taken another path, and {calls} {finished}."

    def question(self) -> str:
        """Return the question that decides between the cures."""
        noun = "call" if self.kind is CallKind.SPAWN else "step"
        return f"Is {self.called} the {noun} {self.finished} under a new name?"

    def cures(self) -> tuple[Cure, Cure]:
        """Return the cure if the answer to `question` is yes, and the dangerous one if it is no."""
        name, old = (_literal(each.removeprefix(self.scope)) for each in (self.called, self.finished))
        keeps = f"Keeps the result of {self.finished}. Nothing runs twice."
        repeats = f"If it is {self.finished} after all, {self.finished} happens twice."
        patch = "To skip it in old tasks, use ctx.patched."
        if self.kind is CallKind.SPAWN:
            key = "Make a key from ctx.task_id, never from the time or a random value."
            return (
                Cure("Give a renamed task was=, or restore the scope or key.", "was=", keeps, key),
                Cure("Call it in a Step(..., new=True)", "new=True", repeats, patch),
            )
        new = Cure(f"Step({name}, new=True)", "new=True", repeats, patch)
        if self.kind is CallKind.UNDO_STEP:
            return Cure("Restore its name until such tasks have ended.", "", keeps), new._replace(hint="")
        if not self.finished.startswith(self.scope):
            return Cure("Restore the name of its scope.", "", keeps), new
        return Cure(f"Step({name}, was={old})", f"was={old}", keeps), new

    def advice(self) -> list[str]:
        """Return the question and both cures as lines of plain text."""
        same, new = self.cures()
        return [
            self.question(),
            f"If so:  {same.change}",
            *(f"        {line}" for line in (same.effect, same.hint) if line),
            f"If not: {new.change}   {DANGER}",
            *(f"        {line}" for line in (new.effect, new.hint) if line),
        ]


def code_change_in(stored: object) -> CodeChange | None:
    """Return the change that the decoded JSON of a run's `unfit_payload` describes, or None."""
    match stored:
        case {
            "change": {
                "kind": str(kind),
                "called": str(called),
                "finished": str(finished),
                "scope": str(scope),
            }
        } if kind in CallKind:
            return CodeChange(kind=CallKind(kind), called=called, finished=finished, scope=scope)
        case _:
            return None


def _literal(name: str) -> str:
    return json.dumps(name, ensure_ascii=False)
