"""Made-up step results that let a dry run continue where an ordinary placeholder would stop it.

A dry run stops when the function uses the result of a skipped step. But later code may still need checking,
such as a `ctx.receive` whose messages have already arrived. The survey then replays the task with `Guess`
objects as results, once with all conditions true and once with all conditions false.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Any, Final, NoReturn

from dura.app.replay.placeholders import Placeholder

_MAX_USES: Final = 10_000
"""Maximum number of operations on one `Guess`. Without a bound, a loop that depends on it might never end."""

_GIVE_A_VALUE: Final = """
    getattr getitem call neg abs round add radd sub rsub mul rmul truediv rtruediv floordiv rfloordiv mod
    rmod and rand or ror
"""
_GIVE_THE_TRUTH: Final = "bool contains eq ne lt le gt ge"
_GIVE_A_CONSTANT: Final = {"len": 1, "int": 1, "index": 1, "hash": 1, "float": 1.0, "str": "?", "format": "?"}


class Guess(Placeholder):
    """A stand-in for a skipped call's result that supports most operations, instead of stopping the run.

    Every comparison and truth test gives `truth`. After `_MAX_USES` operations, it calls `used`, which
    raises.
    """

    def __init__(self, used: Callable[[], NoReturn], *, truth: bool) -> None:
        super().__init__(used)
        self._truth, self._uses = truth, 0

    def __iter__(self) -> Iterator[Guess]:
        return iter([self])

    def _give(self, value: Any) -> Any:
        self._uses += 1
        return self._used() if self._uses > _MAX_USES else value


def _giving(value: Callable[[Guess], Any]) -> Callable[..., Any]:
    return lambda guess, *_, **__: guess._give(value(guess))  # noqa: SLF001


for _name in _GIVE_A_VALUE.split():
    setattr(Guess, f"__{_name}__", _giving(lambda guess: guess))
for _name in _GIVE_THE_TRUTH.split():
    setattr(Guess, f"__{_name}__", _giving(lambda guess: guess._truth))  # noqa: SLF001
for _name, _value in _GIVE_A_CONSTANT.items():
    setattr(Guess, f"__{_name}__", _giving(lambda _, value=_value: value))  # type: ignore[misc]
