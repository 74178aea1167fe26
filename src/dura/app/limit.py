"""A limit that tasks with the same key share."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from string import Formatter
from typing import Any, Protocol

from dura.checks import check_integer, check_name
from dura.errors import InvalidValue
from dura.values import Parameters
from dura.values.annotations import signature_of


class Definition(Protocol):
    """What a limit needs of its task."""

    name: str
    fn: Callable[..., Any]
    takes_context: bool
    limit: Limit | None

    @property
    def parameters(self) -> Parameters:
        """Of the function, without the context."""


@dataclass(frozen=True, slots=True)
class Limit:
    """How many tasks with the same key may have begun and not ended: `@app.task(limit=Limit("order:{order_id}", 1))`.

    Args:
        key: A format string that may name parameters of the task's function. All tasks with the same key share the limit, whatever their
            functions are.
        count: How many of them. Tasks count while they sleep or wait too.
    """

    key: str
    count: int = 1

    def __post_init__(self) -> None:
        check_name(self.key, "a limit's key")
        check_integer(self.count, "a limit's count", least=1)
        try:
            _parts(self)
        except ValueError as error:
            raise InvalidValue(f"the limit's key {self.key!r} is not a format string: {error}") from None


def check_limit(limit: object, task: Definition, others: Iterable[Definition]) -> None:
    """Refuse a limit that names what the function does not take, or that gives the key of another task another count."""
    if not isinstance(limit, Limit):
        raise InvalidValue(
            f'the limit of {task.name} must be a Limit, such as Limit("{task.name}", 10), not {type(limit).__name__}'
        )
    known = list(signature_of(task.fn).parameters)[task.takes_context :]
    for _, name in _parts(limit):
        if name is not None and name not in known:
            raise InvalidValue(
                f"the limit's key {limit.key!r} names {{{name}}}, which is not a parameter of {task.name}. "
                f"Its parameters: {', '.join(known) or 'none'}."
            )
    for other in others:
        if other.limit and other.limit.count != limit.count and _shape(other.limit) == _shape(limit):
            raise InvalidValue(
                f"{other.name} allows {other.limit.count} of {other.limit.key!r} at a time, but {task.name} allows "
                f"{limit.count} of {limit.key!r}. Tasks share these keys: give them the same count, or different keys."
            )


def key_of(limit: Limit, task: Definition, args: tuple[Any, ...], kwargs: dict[str, Any]) -> str:
    """The key of a task with these arguments."""
    arguments = task.parameters.signature.bind(*args, **kwargs)
    arguments.apply_defaults()
    try:
        key = limit.key.format_map(arguments.arguments)
    except (AttributeError, LookupError, TypeError, ValueError) as error:
        raise InvalidValue(
            f"the arguments of {task.name} do not fit its limit's key {limit.key!r}: {type(error).__name__}: {error}"
        ) from None
    return check_name(key, f"the key of {task.name}'s limit")


def _parts(limit: Limit) -> list[tuple[str, str | None]]:
    """Each piece of text in the key, with the parameter that follows it."""
    return [
        (text, field and re.split(r"[.\[]", field)[0]) for text, field, _, _ in Formatter().parse(limit.key)
    ]


def _shape(limit: Limit) -> list[tuple[str, bool]]:
    return [(text, name is None) for text, name in _parts(limit)]
