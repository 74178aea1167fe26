"""What a program has done: all that the judge compares."""

from dataclasses import dataclass


@dataclass(frozen=True, kw_only=True)
class Behaviour:
    outcome: str
    """How it ended, with all that the function has seen, or with the kind of its error."""
    effects: dict[str, list[str]]
    """For each branch, in order."""
    children: list[str]
    """The parameters of the children that ran. They are sorted: `Rule.BRANCHES_INTERLEAVE`."""
    store: str
    """What the writes between steps have left."""
    stream: list[int]


def store_text(*, emitted: bool, scheduled: object, cancelled: bool, answered: bool) -> str:
    """The state of a store, in words. `scheduled` is the parameter of the schedule, or None."""
    facts = {
        "event": emitted,
        f"schedule {scheduled}": scheduled is not None,
        "cancel": cancelled,
        "answer": answered,
    }
    return " + ".join(fact for fact, holds in facts.items() if holds) or "no writes"
