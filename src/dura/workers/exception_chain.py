"""The exceptions behind an exception."""

from __future__ import annotations

from collections.abc import Iterator


def chain_of(error: BaseException) -> Iterator[BaseException]:
    """An exception, its causes and contexts, and the members of the groups among them."""
    left, seen = [error], set()
    while left:
        if id(each := left.pop()) not in seen:
            seen.add(id(each))
            yield each
            left += [link for link in (each.__cause__, each.__context__) if link is not None]
            left += each.exceptions if isinstance(each, BaseExceptionGroup) else ()
