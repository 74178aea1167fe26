"""A list whose items are read from the store when they are needed."""

from collections.abc import Callable, Sequence
from typing import Final, overload

_PAGE: Final = 500
"""Maximum number of items that are read at once."""


class LazyList[T](Sequence[T]):
    """A list that reads its items when they are needed, a page at a time, and keeps only the last page.

    `read` returns the items for the given keys, in order. If the items are large, it returns a short page
    with only the first few. A program may change an item in place, and expects to see the change as long as
    it stays within the same block of `_PAGE` items. So the items that were handed out from that block are
    kept even when a short page is dropped, except for strings and bytes, which cannot change.
    """

    is_lazy: Final = True
    """Tells `Codec.dump` to accept this object where a list is declared."""

    def __init__(self, keys: Sequence[str], read: Callable[[Sequence[str]], Sequence[T]]) -> None:
        self._keys = keys
        self._read = read
        self._page: tuple[int, Sequence[T]] = 0, ()
        self._changeable: tuple[int, dict[int, T]] = 0, {}
        """The number of the current block of `_PAGE` items, and the items in it that a caller may have
        changed."""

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
        # `_changeable` and `_page` are each read once, because another thread may replace them.
        number, given = self._changeable
        if number != place // _PAGE:
            _, given = self._changeable = place // _PAGE, {}
        elif place in given:
            return given[place]
        start, items = self._page
        if not start <= place < start + len(items):
            start, items = self._page = self._page_with(place, start + len(items))
        item = items[place - start]
        return item if type(item) in (str, bytes) else given.setdefault(place, item)

    def _page_with(self, place: int, last_end: int) -> tuple[int, Sequence[T]]:
        """Read a page that contains the item at `place`. Return the page's start and its items.

        The page begins at that item only when the list is read forwards. Otherwise the page is aligned, so
        that reads in other orders can reuse it too.
        """
        start = place if place == last_end else place - place % _PAGE
        while len(items := self._read(self._keys[start : start + _PAGE])) <= place - start:
            if not items:
                raise IndexError("the store no longer has this item")
            start = place - (place - start) % len(items)
            del items  # Free this page first, since the next page may be just as large.
        return start, items

    def __eq__(self, other: object) -> bool:
        return isinstance(other, list | LazyList) and list(self) == list(other)

    __hash__ = None  # type: ignore[assignment]  # as a list has it

    def __repr__(self) -> str:
        return repr(list(self)) if len(self) <= _PAGE else f"<{len(self)} items, read when they are needed>"
