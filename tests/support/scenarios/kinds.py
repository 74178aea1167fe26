"""One text of a task's function, which runs as an ordinary task or as an async one."""

from collections.abc import Callable
from functools import partial, wraps
from typing import Any

import pytest

from dura import Dura

both_kinds = pytest.mark.parametrize("kind", ["ordinary", "async"])


def task_of(app: Dura, kind: str, **options: Any) -> Callable[..., Any]:
    """`@app.task` for an async function with a context. An ordinary task's calls block, so its awaits never suspend."""

    def decorate(body: Callable[..., Any]) -> Any:
        if kind == "async":
            return app.task(**options)(body)

        def function(ctx: Any, *args: Any, **kwargs: Any) -> Any:
            try:
                body(_Awaited(ctx), *args, **kwargs).send(None)
            except StopIteration as end:
                return end.value
            raise AssertionError("it awaited something other than its context")

        wraps(body)(function)
        function.__annotations__ = body.__annotations__ = body.__annotations__ | {"ctx": "Context"}
        return app.task(**options)(function)

    return decorate


class _Awaited:
    """A `Context` whose calls are awaited like those of an `AsyncContext`."""

    def __init__(self, ctx: Any) -> None:
        self._ctx = ctx

    def __getattr__(self, name: str) -> Any:
        found = getattr(self._ctx, name)
        return partial(_call, found) if callable(found) and name not in ("on_failure", "patched") else found


async def _call(method: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Any:
    return method(*args, **kwargs)
