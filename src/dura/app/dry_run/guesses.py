"""Gets a function past results that do not exist yet, on its way to a receive whose messages have arrived already."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Any, Final, NoReturn

from dura.app.replay.placeholders import Placeholder

_MOST_USES: Final = 10_000
"""A loop that depends on a guess may never end."""

_GIVE_A_VALUE: Final = """
    getattr getitem call neg abs round add radd sub rsub mul rmul truediv rtruediv floordiv rfloordiv mod rmod and rand or ror
"""
_GIVE_THE_TRUTH: Final = "bool contains eq ne lt le gt ge"
_GIVE_A_CONSTANT: Final = {"len": 1, "int": 1, "index": 1, "hash": 1, "float": 1.0, "str": "?", "format": "?"}


class Guess(Placeholder):
    """A placeholder that puts up with most uses. Each condition on it is `truth`. After too many uses, it calls `used`."""

    def __init__(self, used: Callable[[], NoReturn], *, truth: bool) -> None:
        super().__init__(used)
        self._truth, self._uses = truth, 0

    def __iter__(self) -> Iterator[Guess]:
        return iter([self])

    def _give(self, value: Any) -> Any:
        self._uses += 1
        return self._used() if self._uses > _MOST_USES else value


def _giving(value: Callable[[Guess], Any]) -> Callable[..., Any]:
    return lambda guess, *_, **__: guess._give(value(guess))  # noqa: SLF001


for _name in _GIVE_A_VALUE.split():
    setattr(Guess, f"__{_name}__", _giving(lambda guess: guess))
for _name in _GIVE_THE_TRUTH.split():
    setattr(Guess, f"__{_name}__", _giving(lambda guess: guess._truth))  # noqa: SLF001
for _name, _value in _GIVE_A_CONSTANT.items():
    setattr(Guess, f"__{_name}__", _giving(lambda _, value=_value: value))  # type: ignore[misc]
