"""A list whose items are read from the store when they are needed."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Final, TypeVar, overload

T = TypeVar("T")

_PAGE: Final = 500
"""Items that are read at once."""


class LazyList(Sequence[T]):
    """A list that reads its items when they are needed, some hundreds at a time, and keeps only the last ones."""

    is_lazy: Final = True
    """Functions may return it where they declare a list."""

    def __init__(self, keys: Sequence[str], read: Callable[[Sequence[str]], Sequence[T]]) -> None:
        self._keys = keys
        self._read = read
        self._page: tuple[int, Sequence[T]] | None = None

    def __len__(self) -> int:
        return len(self._keys)

    @overload
    def __getitem__(self, index: int) -> T: ...
    @overload
    def __getitem__(self, index: slice) -> LazyList[T]: ...
    def __getitem__(self, index: int | slice) -> T | LazyList[T]:
        if isinstance(index, slice):
            return LazyList(self._keys[index], self._read)
        place = range(len(self._keys))[index]
        start = place - place % _PAGE
        page = self._page  # Another thread may replace it.
        if page is None or page[0] != start:
            page = self._page = start, self._read(self._keys[start : start + _PAGE])
        return page[1][place - start]

    def __eq__(self, other: object) -> bool:
        return isinstance(other, list | LazyList) and list(self) == list(other)

    __hash__ = None  # type: ignore[assignment]  # as a list has it

    def __repr__(self) -> str:
        return repr(list(self)) if len(self) <= _PAGE else f"<{len(self)} items, read when they are needed>"
