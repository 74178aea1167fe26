"""What the recorder keeps of each name from one minute to the next, in the state namespace `dura.health`."""

from __future__ import annotations

import json
from collections.abc import Mapping
from dataclasses import asdict
from datetime import datetime
from functools import lru_cache
from typing import Any, Final, NamedTuple, get_args

from dura.clock import to_text
from dura.errors import UNREADABLE, raised_by_dura
from dura.records import Symptom
from dura.records.health import Behind, SymptomKind
from dura.reserved import StateNamespace
from dura.store.queries.health.lives import Lives
from dura.store.queries.health.rules import ENOUGH, Held
from dura.store.queries.health.usual import PARTS, Usual
from dura.store.queries.read_transaction import ReadTransaction, json_of, moment_of
from dura.store.upkeep.series import Durations, durations_of

UNTIL = "until"
"""The key in `dura.recording`."""

_FACTS: Final[dict[str, type]] = {
    **dict.fromkeys(("kind", "behind"), str),
    **dict.fromkeys(("tasks", "growth", "failed", "completed"), int),
    **dict.fromkeys(("seconds", "usual_seconds", "better_since"), float),
    **dict.fromkeys(("capped", "for_good", "fading"), bool),
}
"""The fields of a stored symptom, with their types."""


class Judgement(NamedTuple):
    """The default is that of a name which was never recorded."""

    live: int = 0
    """Its live tasks, according to the arrivals and ends that are recorded."""
    usual: Usual = Usual()
    learn_at: float = 0.0
    """When the usual is learnt anew."""
    symptoms: Mapping[SymptomKind, Held] = {}
    lives: Lives = Lives()

    def stored(self) -> str:
        """As JSON."""
        held = [asdict(each.symptom) | {"better_since": each.better_since} for each in self.symptoms.values()]
        # Pools of earlier versions need these extra keys, and pools of version 2.2 refuse new keys in
        # `usual`.
        usual = self.usual._asdict() | {"lingering": 0.0}
        lives = {"set_aside": {}, "timed_out_on": [], "timed_out": 0, "completed_at": self.usual.until}
        parts = {"usual": usual, "symptoms": held, "lives": lives | self.lives._asdict()}
        return json.dumps(self._asdict() | parts, default=to_text)


def recorded_until(tx: ReadTransaction) -> datetime | None:
    """The end of the latest recording; None if there is none."""
    row = tx.first(
        "SELECT value FROM state WHERE namespace = ? AND key = ?", (StateNamespace.RECORDING, UNTIL)
    )
    return moment_of(json_of(row[0])) if row else None


def judgements(tx: ReadTransaction, *, unwell_only: bool = False) -> dict[str, Judgement]:
    """Return them by name. One that is damaged begins anew."""
    unwell = """AND instr(value, '"symptoms": []') = 0""" if unwell_only else ""
    sql = f"SELECT key, value FROM state WHERE namespace = '{StateNamespace.HEALTH}' {unwell}"  # noqa: S608 - constants
    found = {}
    for name, value in tx.rows(sql):
        try:
            found[str(name)] = _judgement(str(name), value)
        except raised_by_dura(*UNREADABLE):
            found[str(name)] = Judgement()
    return found


@lru_cache(256)
def _judgement(name: str, text: str) -> Judgement:
    """The recorder reads those of idle names again every minute. Nobody changes a judgement or its parts."""
    stored = json.loads(text)
    usual: dict[str, Any] = {
        field: [float(value[place]) for place in range(len(PARTS) if value else 0)]
        if isinstance(default, tuple)
        else type(default)(value)
        for field, default in Usual._field_defaults.items()
        for value in [stored["usual"][field]]
    }
    held = {each.symptom.kind: each for each in (_held(name, each) for each in stored["symptoms"])}
    lives = _lives(stored.get("lives"), Usual(**usual))
    return Judgement(int(stored["live"]), Usual(**usual), float(stored["learn_at"]), held, lives)


def _lives(stored: Any, usual: Usual) -> Lives:
    if stored is None:  # A pool of version 2.2 keeps only the longest life.
        lives = Durations()
        lives.add(usual.life, min(usual.completed, ENOUGH))
        return Lives(lives)
    late_on, known_at = [*map(float, stored["late_on"])], float(stored["known_at"])
    return Lives(durations_of(stored["usual"]), late_on, known_at, bool(stored["plans_timeouts"]))


def _held(name: str, stored: Any) -> Held:
    if stored["kind"] not in get_args(SymptomKind) or stored["behind"] not in get_args(Behind):
        raise ValueError("not a symptom")
    facts: dict[str, Any] = {
        field: kind(stored[field]) for field, kind in _FACTS.items() if stored[field] is not None
    }
    better = facts.pop("better_since", None)
    return Held(Symptom(name=name, since=moment_of(stored["since"]), **facts), better)
