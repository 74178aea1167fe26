"""Warns about hooks that are registered in the supervisor but missing from its worker processes.

Worker processes import the program without running its main block, so they lack hooks registered there.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping
from typing import NamedTuple

from dura.base.log import logger_of
from dura.workers.task_handler import TaskHandler

logger = logger_of("dura.workers")


class HookNames(NamedTuple):
    """How many hooks of each class a process has."""

    counts: Counter[str]


def hook_names(handlers: Mapping[str, TaskHandler]) -> HookNames:
    """Count this process's hooks by class name. Only the handlers of a `Dura` application have hooks."""
    counts: Counter[str] = Counter()
    for handler in handlers.values():
        counts |= Counter(handler.hook_names)
    return HookNames(counts)


def warn_of_lost_hooks(handlers: Mapping[str, TaskHandler], theirs: HookNames) -> None:
    """Log a warning for each hook that the supervisor has but a worker process did not report."""
    for name in hook_names(handlers).counts - theirs.counts:
        logger.warning(
            "the hook %s will not be called, because it is not registered in the worker processes. Call "
            "`app.hook` at the top level of the module that creates the application, not in a function or "
            'under `if __name__ == "__main__":`.',
            name,
        )
