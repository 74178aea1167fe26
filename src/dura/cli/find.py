"""Finds the one task that an argument names, or all tasks that match a query."""

from __future__ import annotations

import re
from collections.abc import Iterator
from dataclasses import dataclass, replace
from typing import Final, Protocol

from dura.cli.exits import CommandFailed, Exit
from dura.ids import pasted_id
from dura.monitor import Monitor
from dura.presentation.lists.tasks import MAX_CANDIDATES, MIN_ID_PART, ambiguous_id
from dura.records import TaskQuery, TaskRow, Want

_PAGE: Final = 1_000
"""Tasks that one transaction reads, so that writers can empty their log in between."""

_CLAIM: Final = re.compile(r"(?s)(?P<run>.+)@(?P<token>\d{1,18})[^\w@]*")


class Finder(Protocol):
    """What is needed of a `Monitor`."""

    @property
    def path(self) -> str:
        """The store's name in messages."""

    def find_tasks(self, part: str, limit: int, /) -> tuple[TaskRow, ...]:
        """The tasks with this in their ids."""


@dataclass(frozen=True, slots=True)
class Found:
    """A task, and what else the argument named."""

    task: TaskRow
    run_id: str
    """The run to act on: the one that was named, or the task's latest."""
    claim_token: int | None = None
    """The claim that was named beside the run, if any."""


def find_task(monitor: Finder, part: str) -> Found:
    """The task with this in its id, or with this run; `@` and a claim's token may follow the id of a run.

    Raises:
        CommandFailed: No task matches, or several do; the message lists them.
    """
    part = pasted_id(part)
    if len(part) < MIN_ID_PART:
        raise CommandFailed(
            f"{part!r} is too short for an id: give at least {MIN_ID_PART} characters of it", Exit.USAGE
        )
    if claim := _CLAIM.fullmatch(part):
        run_id = pasted_id(claim["run"])
        found = monitor.find_tasks(run_id, 2)
        if len(found) == 1 and run_id not in found[0].task_id:
            return Found(found[0], run_id, int(claim["token"]))
        raise CommandFailed(f"{monitor.path} has no run {run_id!r}, so no claim {part!r}")
    found = monitor.find_tasks(part, MAX_CANDIDATES + 1)
    if not found:
        raise CommandFailed(f"{monitor.path} has no task with {part!r} in its id; `dura tasks` lists them")
    if len(found) > 1:
        raise CommandFailed(ambiguous_id(part, found))
    task = found[0]
    return Found(task, task.run_id if part in task.task_id else part)


def matching_tasks(monitor: Monitor, query: TaskQuery) -> Iterator[TaskRow]:
    """Every task that matches, whatever the query's limit. Take them all before you act on one.

    Raises:
        StoreError: They cannot all be read.
    """
    query = replace(query, limit=_PAGE)
    while True:
        page = monitor.snapshot(Want(tasks=query, complete=True)).tasks
        assert page is not None
        yield from page.tasks
        if page.next_page is None:
            return
        query = replace(query, after=page.next_page)
