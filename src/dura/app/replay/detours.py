"""Guesses that a replay has repeated a finished step under another name. The guess only leads to a warning.

An unreached step alone proves nothing: a deploy may have removed or replaced it, or it has handled the failure of an earlier attempt.
So a new step must have the same name, apart from an id or a number.
"""

from __future__ import annotations

import re
from collections.abc import Iterable
from typing import Final

from dura.app.replay.state import Replay

_ID: Final = re.compile(
    r"""
    [0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}
    | (?<![a-z0-9])(?=[a-z]*[0-9])[a-z0-9]{8,}
    | (?<=_)[a-z]{20,}  # The id of a tool call may happen to have no digit.
    """,
    re.VERBOSE | re.IGNORECASE,
)
_ID_OR_NUMBER: Final = re.compile(rf"{_ID.pattern} | (?<![a-z0-9])[0-9]+", _ID.flags)


def repeated_step(replay: Replay, unreached: Iterable[str]) -> tuple[str, str] | None:
    """Return a step that this run has newly left out, and the one that it seems to have run in its place."""
    history, calls = replay.history, list(replay.calls)
    missed = sorted(
        step for step in set(unreached).difference(history.unreached) if history.outcomes[step].kind is None
    )
    known = {*history.outcomes, *history.waits, *history.attempts}
    rejoined = max((place for place, call in enumerate(calls) if call in known), default=0)
    # Correct programs number their steps by attempt, or by the work that is left. So another number counts only
    # within one attempt, and before a call that an earlier run has made.
    for varying, old, made in (
        (_ID, missed, calls),
        (_ID_OR_NUMBER, [step for step in missed if step in history.of_this_attempt], calls[:rejoined]),
    ):
        by_shape = {varying.sub("\0", step): step for step in old}
        for call in made if old else ():
            is_new = call in replay.finished and call not in known
            if is_new and (step := by_shape.get(varying.sub("\0", call))):
                return step, call
    return None
