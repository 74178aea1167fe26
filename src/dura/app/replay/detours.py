"""Detects that a replay has probably repeated a finished step under another name, in order to warn.

This happens when a step's name contains a random id. An unreached step alone proves nothing: a deploy may
have removed or replaced it, or it may have handled the failure of an earlier attempt. So a new step must also
have the same name, apart from an id or a number.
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
    """Return (old name, new name) of a step that this run seems to have repeated under a new name, or None.

    `unreached` lists the finished steps of earlier runs that this run has not called.
    """
    history, calls = replay.history, list(replay.calls)
    missed = sorted(
        step for step in set(unreached).difference(history.unreached) if history.outcomes[step].kind is None
    )
    known = {*history.outcomes, *history.waits, *history.attempts}
    rejoined = max((place for place, call in enumerate(calls) if call in known), default=0)
    # Names that differ in a random id are always suspicious. Names that differ in a number, such as `try 1`
    # and `try 2`, are often correct. They count only if the old step belongs to this attempt, and if the
    # function went on from the new step to a call that an earlier run also made.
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
