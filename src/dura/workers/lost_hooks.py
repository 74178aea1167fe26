"""Warns of hooks that a supervisor has and its processes lack, since they import the program but do not run its main block."""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping
from typing import NamedTuple

from dura.log import logger_of
from dura.workers.task_handler import TaskHandler

logger = logger_of("dura.workers")


class HookNames(NamedTuple):
    """How many hooks of each class a process has."""

    counts: Counter[str]


def hook_names(handlers: Mapping[str, TaskHandler]) -> HookNames:
    """The hooks of the handlers in this process. Only the handlers of an application have any."""
    counts: Counter[str] = Counter()
    for handler in handlers.values():
        counts |= Counter(handler.hook_names)
    return HookNames(counts)


def warn_of_lost_hooks(handlers: Mapping[str, TaskHandler], theirs: HookNames) -> None:
    """Compare the hooks of the supervisor's handlers with those that a process has reported."""
    for name in hook_names(handlers).counts - theirs.counts:
        logger.warning(
            "the hook %s will not be called, because it is not registered in the worker processes. Call "
            "`app.hook` at the top level of the module that creates the application, not in a function or "
            'under `if __name__ == "__main__":`.',
            name,
        )
