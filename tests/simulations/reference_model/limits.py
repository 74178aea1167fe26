"""The rules of limits in plain Python, for tasks that are known by their numbers. A lower number has a higher priority."""

from dataclasses import dataclass, field
from datetime import timedelta
from typing import Final

from dura import DurableEngine
from dura.base.ids import new_ids
from dura.engine import new_task
from dura.store.spawning.insert_tasks import insert_for_callers

COUNTS: Final = {"one": 1, "two": 2}
"""By key."""


def spawn_limited(
    engine: DurableEngine, number: int, key: str | None, queue: str = "mail", *, delayed: bool = False
) -> str:
    """Spawn a task as an application would, and return its id."""
    delay = timedelta(days=1000) if delayed else None
    new = new_task(
        new_ids(2),
        name="job",
        params=number,
        priority=-number,
        queue=queue,
        available_after=delay,
        max_attempts=100,
    )
    engine.database.write(
        insert_for_callers, [new._replace(limit_key=key or None, limit_count=COUNTS.get(key or ""))]
    )
    return new.task_id


@dataclass
class Limits:
    """The reference model."""

    concurrency: int | None = None
    """Of the queue `mail`."""
    keys: dict[int, str | None] = field(default_factory=dict)
    queues: dict[int, str] = field(default_factory=dict)
    due: list[int] = field(default_factory=list)
    """Live tasks in the order in which they became due. The first ones of each key have its places."""
    running: set[int] = field(default_factory=set)
    ended: dict[int, str] = field(default_factory=dict)

    def state(self, number: int) -> str:
        if number not in self.due:
            return self.ended.get(number, "sleeping")
        if number in self.running:
            return "running"
        key = self.keys[number]
        ahead = [each for each in self.due if self.keys[each] == key].index(number)
        return "pending" if key is None or ahead < COUNTS[key] else "sleeping"

    def states(self) -> dict[int, str]:
        return {number: self.state(number) for number in self.keys}

    def spawn(self, number: int, key: str | None, queue: str = "mail", *, delayed: bool = False) -> None:
        self.keys[number], self.queues[number] = key, queue
        if not delayed:
            self.due.append(number)

    def claim(self) -> int | None:
        mails = sum(self.queues[number] == "mail" for number in self.running)
        room = self.concurrency is None or mails < self.concurrency
        for number in sorted(self.due):
            if self.state(number) == "pending" and (room or self.queues[number] != "mail"):
                self.running.add(number)
                return number
        return None

    def end(self, number: int, state: str) -> None:
        self.ended.setdefault(number, state)
        self.running.discard(number)
        if number in self.due:
            self.due.remove(number)
