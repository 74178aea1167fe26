"""Carries out lazy imports before their first use, where that would come too late or at a bad time."""

import sys
import time
from _thread import get_ident
from collections.abc import Callable, Iterator
from contextlib import suppress
from typing import Final

_FORK_SECONDS: Final = 5.0
"""Maximum seconds that a fork waits for the imports of other threads."""


def load_lazy_imports(prefixes: tuple[str, ...], *, leave_out: tuple[str, ...]) -> None:
    """Carry out the lazy imports whose dotted names begin with one of `prefixes`, and with none of `leave_out`."""
    for name in _lazy_names(lambda name: name.startswith(prefixes) and not name.startswith(leave_out)):
        _load(name)


def load_monitor_queries() -> None:
    """If the program has imported `Monitor`, load the rest of what it reads with."""
    if "dura.monitor.snapshot" in sys.modules:
        parts = ("dura.monitor.lists", "dura.monitor.problems", "dura.monitor.task")
        load_lazy_imports((*parts, "dura.filters", "dura.records", "dura.store", "dura.timing"), leave_out=())


def load_if_lazy(module: str, class_name: str) -> None:
    """Load the module of a stored class, if one of the program's lazy imports leads to it.

    An `except` clause would otherwise import the class only after a replay has raised a substitute for it.
    Packages often export a class from another module, so all lazy imports of the same package or of the same
    name are tried. Nothing else is imported, because a store must not decide which code a worker runs.
    """
    package = module.partition(".")[0]
    names = _lazy_names(lambda name: name.partition(".")[0] == package or name.endswith(f".{class_name}"))
    while module not in sys.modules and (name := next(names, None)):
        with suppress(Exception):  # The program gets the same error when it uses the name.
            _load(name)


def _load(name: str) -> None:
    """Import a module, or the module of an attribute. If it is loaded already, this takes none of Python's locks.

    `pkgutil.resolve_name` would try each time to import an attribute as a module.
    """
    module, _, last = name.rpartition(".")
    if module:
        getattr(__import__(module, fromlist=[last]), last)
    else:
        __import__(name)


def _lazy_names(is_wanted: Callable[[str], bool]) -> Iterator[str]:
    """Yield the names of lazy imports, also those of the modules that the caller loads meanwhile."""
    seen: set[str] = set()
    while names := sys.lazy_modules - seen:
        seen |= names
        yield from sorted(filter(is_wanted, names))


def wait_for_imports() -> None:
    """Wait until no other thread is importing a module of dura or of the standard library.

    A forked child would inherit the lock of such a module, and hang as soon as it needs the module. The
    application's modules are not waited for, since their import may last as long as the program.
    """
    deadline = time.monotonic() + _FORK_SECONDS
    while _is_another_thread_importing() and time.monotonic() < deadline:
        time.sleep(0.002)


def _is_another_thread_importing() -> bool:
    # Python has no public way to ask this.
    locks = getattr(sys.modules.get("_frozen_importlib"), "_module_locks", {})
    return any(
        getattr(lock(), "owner", None) not in (None, get_ident())
        for name, lock in locks.copy().items()
        if (package := name.partition(".")[0]) == "dura" or package in sys.stdlib_module_names
    )
