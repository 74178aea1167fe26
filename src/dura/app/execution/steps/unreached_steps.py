"""Stores which finished steps a replay has not called, and warns if one seems to have run again under a new name."""

import re
from collections.abc import Iterable
from contextlib import suppress
from typing import Final

from dura.app.execution.store_access import StoreAccess
from dura.app.replay.replay import Replay
from dura.errors import StoreError
from dura.records.discrepancy_kinds import DiscrepancyKind
from dura.store.claims import fencing
from dura.store.steps.discrepancies import NewDiscrepancy
from dura.values.stored_json import encode

_ID: Final = re.compile(
    r"""
    [0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}
    | (?<![a-z0-9])(?=[a-z]*[0-9])[a-z0-9]{8,}
    | (?<=_)[a-z]{20,}  # The id of a tool call may happen to have no digit.
    """,
    re.VERBOSE | re.IGNORECASE,
)

_ID_OR_NUMBER: Final = re.compile(rf"{_ID.pattern} | (?<![a-z0-9])[0-9]+", _ID.flags)


def record_unreached(store: StoreAccess, replay: Replay) -> None:
    """Store which finished steps a function with a context did not call, for the monitor."""
    if not replay.history.outcomes or replay.ending is not None or store.is_dry:
        return
    unreached = replay.unreached()
    if unreached == list(replay.history.unreached):
        return
    text = encode(unreached, "the names of steps") if unreached else None
    run_id, token, _ = store.holder
    with suppress(StoreError):
        store.database.write(lambda tx: fencing.record_unreached(tx, run_id, token, text))
    if repeated := _repeated_step(replay, unreached):
        old, new = repeated
        found = NewDiscrepancy(DiscrepancyKind.REPEATED_STEP, old)
        store.report_discrepancy(found, detail=f"A replay skipped that step and ran {new!r} instead.")


def _repeated_step(replay: Replay, unreached: Iterable[str]) -> tuple[str, str] | None:
    """Return (old name, new name) of a step that this run seems to have repeated under a new name, or None.

    `unreached` lists the finished steps of earlier runs that this run has not called. Such a step alone
    proves nothing, since a deploy may have removed it. A new step must also have its name, apart from an id
    or a number.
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
