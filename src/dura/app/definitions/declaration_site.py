"""Records where a task, schedule, limit or hook was declared, to tell a repetition from a conflict.

Rerunning a notebook cell, `importlib.reload` and importing the running script all execute a module's code
again. The new declarations then replace the earlier ones. Within one execution, two declarations of one name
are a mistake, unless two tests each define their own task.
"""

import linecache
import os
import sys
from functools import partial
from os.path import realpath
from types import FrameType
from typing import Final
from weakref import ref

from dura.app.definitions import store_override

_SCRIPTS: Final = ("__main__", "__mp_main__")


class Origin:
    """Identifies the module-level statement that is making a declaration, directly or by calling functions.

    Args:
        subject: The declared function or hook, if there is one.
        with_text: Whether to read the statement's source line. Hooks need that, since no name identifies them.
    """

    def __init__(self, subject: object = None, *, with_text: bool = False) -> None:
        frame: FrameType | None = sys._getframe(1)  # noqa: SLF001 - `inspect` reads source files
        while frame is not None and frame.f_code.co_name != "<module>":
            frame = frame.f_back
        self.execution = frame
        """The frame that executed the module's top-level code, or None if the thread was executing no module."""
        names = {} if frame is None else frame.f_globals
        self.module, self.file = names.get("__name__"), names.get("__file__")
        self.position = ("", 0) if frame is None else (frame.f_code.co_filename, frame.f_lineno)
        self.text = ""
        if with_text and frame is not None:
            linecache.checkcache(self.position[0])
            self.text = linecache.getline(*self.position).strip()
        self.subject = None if subject is None else _name_of(subject, self.module)
        """The module and name of the subject. The module is None if it is the executing module."""
        test = ref(sandbox) if (sandbox := store_override.of_sandbox()) else _pytest_test()
        self.test = test if self.subject and "<locals>" in self.subject[1] else None
        """For a function defined inside a function, the test that declared it: its sandbox, or its pytest name."""

    def is_same_execution(self, other: Origin | None) -> bool:
        """Whether both declarations were made by the same execution of a module, and not by different tests."""
        return other is not None and self.execution is other.execution and not self._follows_test(other)

    def repeats(self, earlier: Origin | None) -> bool:
        """Whether this declaration repeats `earlier`, because its module ran again or a later test reuses the name."""
        return earlier is not None and (self._follows_test(earlier) or self._repeats_module(earlier))

    def _follows_test(self, earlier: Origin) -> bool:
        # If the executions differ, a test imported a module, whose declarations belong to the application.
        if not (self.test and earlier.test) or self.execution is not earlier.execution:
            return False
        if isinstance(earlier.test, str):
            return earlier.test != _pytest_test()
        return earlier.test() not in store_override.of_process

    def _repeats_module(self, earlier: Origin) -> bool:
        if self.execution is earlier.execution or self.subject != earlier.subject:
            return False
        if self.execution is None or earlier.execution is None:
            return False
        if self.module == earlier.module:
            return True
        return bool(self.file and earlier.file and realpath(self.file) == realpath(earlier.file))

    def repeats_line(self, earlier: Origin) -> bool:
        """Whether this declaration comes from the same source line as `earlier`, in a new execution of the module.

        The line counts as the same if its text or its position is unchanged, since an edit may move or change
        it.
        """
        is_moved = bool(self.text) and self.text == earlier.text
        return self._repeats_module(earlier) and (is_moved or self.position == earlier.position)

    def is_copy_of_script(self, earlier: Origin | None) -> bool:
        """Whether this declaration comes from importing the running script, which made the `earlier` one.

        The script's own declarations are kept, since only its globals have what its main block set up.
        """
        return earlier is not None and earlier.module in _SCRIPTS and self.module not in _SCRIPTS


def _pytest_test() -> str:
    return os.environ.get("PYTEST_CURRENT_TEST", "").rpartition(" ")[0]


def _name_of(subject: object, executed: str | None) -> tuple[str | None, str]:
    while isinstance(subject, partial):
        subject = subject.func
    module = getattr(subject, "__module__", None)
    name = getattr(subject, "__qualname__", type(subject).__qualname__)
    return None if module == executed else module, name
