"""Leads one task through the script of its kind, and compares the ledger with that script."""

from __future__ import annotations

from released.rolling.kinds import KINDS
from released.rolling.ledger import Entry
from released.rolling.stage import Stage


class Order:
    """With `stages`, the first stage must have the effects before `|`, and the second the others. Without, any stage may have any."""

    def __init__(self, name: str, number: int, client: Stage, stages: tuple[str, ...] = ()) -> None:
        self.name, self.kind, self.client, self._stages = name, KINDS[name], client, stages
        self.key = f"{name}:{stages[0] if stages else ''}:{number}"
        self.is_held, self.has_ended = bool(stages), False
        self.served_by: set[str] = set()
        """The stages that have had workers while the task was unfinished."""
        self._task_id = None
        self._script = ["!spawn"] * ("!spawn" not in self.kind.script) + self.kind.script.split()
        self._position = 0
        """The index of the first word of the script that has not happened."""

    def __repr__(self) -> str:
        return f"{self.key} before `{' '.join(self._script[self._position :]) or 'its end'}`"

    def advance(self, entries: list[Entry]) -> None:
        """Take the next action, if the task has had the effects before it and has come to rest."""
        while self._position < len(self._script):
            word = self._script[self._position]
            if word == "|" and self.is_held:
                return
            if len(entries) < len(_effects(self._script[: self._position + 1])):
                break
            if word == "!spawn":
                self._task_id = self.client.ask("spawn", self.name, self._queue(), self.key)
            elif word.startswith("!"):
                if self._state() != self.kind.left:
                    break
                self.client.ask("act", word[1:], self.name, self._task_id, self.key)
            self._position += 1
        is_last = "!requeue" not in self._script[self._position :]
        self.has_ended = is_last and self._state() in ("completed", "failed", "cancelled")

    def is_ready(self) -> bool:
        """Whether the task is where the other release is to take it over."""
        # A sleep may be over while its queue is paused.
        states = {"killed": ["running"], "sleeping": ["sleeping", "pending"]}.get(
            self.kind.left, [self.kind.left]
        )
        return self._script[self._position] == "|" and self._state() in (*states, None)

    def judge(self, entries: list[Entry], *, knows_marks: bool) -> None:
        """Check a task that has ended. `knows_marks` says that the release obeys irreversible steps."""
        effects, state = _effects(self._script), self._state()
        if self.kind.release_refunds:
            if self._stages:
                effects += ["refund"] * (self._stages[1] != "new" and not knows_marks)
            elif self.served_by != {"new"} and entries[-1].effect == "refund":
                effects += ["refund"]
        story = (
            f"{self.key} is {state}, with {entries} and the errors {self.client.ask('errors', self._task_id)}"
        )
        assert ([each.effect for each in entries], state) == (effects, self.kind.state), story
        if self._stages:
            before = len(_effects(self._script[: self._script.index("|")]))
            assert all(each.stage == self._stages[index >= before] for index, each in enumerate(entries)), (
                story
            )
        if state == "completed":
            assert self.client.ask("result", self.name, self._task_id) == self.key, story

    def _queue(self) -> str:
        if not self._stages:
            return "default"
        return f"killed-{self._stages[0]}" if self.kind.left == "killed" else "held"

    def _state(self) -> str | None:
        return self._task_id and self.client.ask("state", self.name, self._task_id)


def _effects(words: list[str]) -> list[str]:
    return [word for word in words if word[0] not in "!|"]
