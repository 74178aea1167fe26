"""Walks an exception's chain of causes, so that callers can recognise an error that was wrapped."""

from __future__ import annotations

from collections.abc import Iterator


def chain_of(error: BaseException) -> Iterator[BaseException]:
    """Yield an exception and, recursively, its causes, its contexts and the members of exception groups."""
    left, seen = [error], set()
    while left:
        if id(each := left.pop()) not in seen:
            seen.add(id(each))
            yield each
            left += [link for link in (each.__cause__, each.__context__) if link is not None]
            left += each.exceptions if isinstance(each, BaseExceptionGroup) else ()
