"""Keep the spawns and messages of a task's forked processes apart.

A fork has a copy of its parent's counters, and cannot see the calls of other forks. If all forks went on
counting from there, their first calls would get the same name, and only one of them would be stored. So the
forks of a step or function are numbered, and that number is part of the names and keys of their calls. A
retry may give an item to another fork, which then repeats the call.
"""

from __future__ import annotations

from mmap import mmap
from typing import TYPE_CHECKING, Final

from dura.app.replay.fresh_values import Pattern
from dura.app.replay.spawns import ForkedCall
from dura.log import logger_of

if TYPE_CHECKING:
    from dura.app.declaring.definition import Definition

logger = logger_of("dura.app")

# These are the positions of the flags in the memory that a run shares with its forks.
_FORK_HAS_CALLED: Final = 0
_PARENT_HAS_CALLED: Final = 1


class Forks:
    """The state that a run keeps once its function has forked. Each process has its own copy."""

    def __init__(self, definition: Definition) -> None:
        self._definition = definition
        self._flags = mmap(-1, 2)
        self._numbers: tuple[int, ...] = ()
        """This process's path of fork numbers: () in the worker's process, (2, 3) in the third fork of its
        second fork.
        """

    @property
    def is_in_fork(self) -> bool:
        """Whether this process is a fork, and not the worker's process."""
        return bool(self._numbers)

    @property
    def name(self) -> str:
        """This fork's part of step names and keys: "fork 2", or "fork 2.3" if that fork has forked."""
        return f"fork {'.'.join(map(str, self._numbers))}"

    @property
    def is_first(self) -> bool:
        """Whether this process is the first fork of its step or function.

        Releases up to 2.10.0 stored a fork's spawns and sends as if the parent had made them, which worked
        for a single fork. So that such tasks can resume, the first fork also looks under the parent's names.
        """
        return self._numbers == (1,)

    @property
    def has_parent_called(self) -> bool:
        """Whether the worker's process has generated an idempotency key for its own spawn or send since it forked.

        If so, a key in the parent's form may be the parent's own, and the first fork must not reuse it.
        """
        return bool(self._flags[_PARENT_HAS_CALLED])

    def enter(self, number: int) -> None:
        """Note that this process is the new fork with this number."""
        self._numbers += (number,)

    def note_call(self) -> None:
        """Tell the run's other processes that this process spawns or sends without a key."""
        self._flags[_FORK_HAS_CALLED if self.is_in_fork else _PARENT_HAS_CALLED] = 1

    def describe_spawn(self, params: str, now: float) -> ForkedCall:
        """Record that this fork spawns a task without a key, and return the data that identifies the spawn.

        `now` is the current Unix time.
        """
        self.note_call()
        pattern = Pattern.of(params, now, only_times=True)
        return ForkedCall(f" {self.name} {pattern.fixed}", pattern, now, is_of_first_fork=self.is_first)

    def warn(self) -> None:
        """Log a warning if a fork has spawned or sent without a key.

        Only the worker's process logs it, because a fork cannot know whether it was already logged.
        """
        if self.is_in_fork or not self._flags[_FORK_HAS_CALLED]:
            return
        if self._definition.warnings.is_first("call from a fork"):
            logger.warning(
                "%s: a forked process has spawned a task or sent a message without a key, so a retry or a "
                "replay may repeat that call. Pass `key=`, as in `task.options(key=...).spawn(...)` or "
                "`handle.send(..., key=...)`.",
                self._definition.name,
            )
