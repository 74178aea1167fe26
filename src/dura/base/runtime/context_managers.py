"""Provides a `contextmanager` and an `asynccontextmanager` that let a frozen exception pass through their blocks.

Those in `contextlib` assign to `__traceback__` after their generator has ended. An exception that is a frozen
dataclass refuses that, and its refusal then replaces it. Use this module for blocks that run the application's code.
"""

from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import _AsyncGeneratorContextManager, _GeneratorContextManager
from functools import wraps
from types import TracebackType
from typing import Any, Final

_EXITS: Final = (_GeneratorContextManager.__exit__.__code__, _AsyncGeneratorContextManager.__aexit__.__code__)


def contextmanager[**P, T](function: Callable[P, Iterator[T]]) -> Callable[P, _GeneratorContextManager[T]]:
    """Turn a generator function that yields exactly once into a function that returns a context manager."""

    @wraps(function)
    def create(*args: P.args, **kwargs: P.kwargs) -> _GeneratorContextManager[T]:
        return _Manager(function, args, kwargs)  # type: ignore[arg-type]

    return create


def asynccontextmanager[**P, T](
    function: Callable[P, AsyncIterator[T]],
) -> Callable[P, _AsyncGeneratorContextManager[T]]:
    """Do what `contextmanager` does, for an async generator function."""

    @wraps(function)
    def create(*args: P.args, **kwargs: P.kwargs) -> _AsyncGeneratorContextManager[T]:
        return _AsyncManager(function, args, kwargs)  # type: ignore[arg-type]

    return create


def is_refused_traceback(raised: BaseException) -> bool:
    """Whether `raised` only says that an exception has refused the traceback that `contextlib` assigned to it."""
    caller, traceback = None, raised.__traceback__
    while traceback is not None and traceback.tb_frame.f_code.co_name != "__setattr__":
        caller, traceback = traceback.tb_frame.f_code, traceback.tb_next
    return traceback is not None and caller in _EXITS


class _Manager(_GeneratorContextManager[Any]):
    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> bool | None:
        if kind is None:
            next(self.gen, None)
            return False
        try:
            return super().__exit__(kind, error, traceback)
        except Exception as raised:
            if not is_refused_traceback(raised):
                raise
        if error is not None:
            BaseException.with_traceback(error, traceback)
        return False


class _AsyncManager(_AsyncGeneratorContextManager[Any]):
    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> bool | None:
        try:
            return await super().__aexit__(kind, error, traceback)
        except Exception as raised:
            if not is_refused_traceback(raised):
                raise
        if error is not None:
            BaseException.with_traceback(error, traceback)
        return False
