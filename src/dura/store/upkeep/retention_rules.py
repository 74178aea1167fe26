"""The retentions of tasks that have their own, and the times that follow from them for one cleanup.

The rules are stored by task name. So they hold for every task of that name, however and whenever it was spawned, and for every
program that cleans up.

A retention that is removed from the code, perhaps only by a rollback, still keeps the tasks that had ended by then. It only keeps them: if
the retention that applies now is longer, that one counts.
"""

from __future__ import annotations

import json
from collections.abc import Iterable, Mapping, Sequence
from datetime import timedelta
from enum import StrEnum
from itertools import product
from typing import Any, Final, NamedTuple

from dura.clock import add_seconds, from_text, to_text
from dura.errors import UNREADABLE, raised_by_dura
from dura.reserved import StateNamespace
from dura.states import TERMINAL, State
from dura.store.core import state
from dura.store.core.connection import Connection
from dura.store.core.damage import fetch
from dura.store.core.transaction import Transaction

NEVER: Final = ""
"""The cutoff of tasks that stay: none has ended before it."""

STORED_RULES: Final = f"SELECT key, value FROM state WHERE namespace = '{StateNamespace.RETENTIONS}'"  # noqa: S608 - a constant


class Option(StrEnum):
    """An option in the code from which a rule follows."""

    RETENTION = "retention"
    FAILURE_RETENTION = "failure_retention"
    APP_FAILURE_RETENTION = "app.failure_retention"


class Former(NamedTuple):
    """A retention that was removed from the code."""

    of_failed: bool
    """Whether it keeps the failed tasks, or the others."""
    retention: timedelta
    until: str
    """It keeps the tasks that ended before this time."""


class Rule(NamedTuple):
    """How long the tasks of one name are kept. None leaves it to the program that cleans up."""

    app: str
    """The application that has stored it."""
    retention: timedelta | None
    failure_retention: timedelta | None
    options: frozenset[Option] = frozenset()
    """Those that are set. They tell a retention that was removed from one that was shortened."""
    former: tuple[Former, ...] = ()

    def of(self, ended_as: str) -> timedelta | None:
        """The retention of the tasks in a final state."""
        return self.failure_retention if ended_as == State.FAILED else self.retention


_UNREADABLE_RULE: Final = Rule("", timedelta(days=365_000), timedelta(days=365_000))
"""Damage must not remove what should stay. The next pool that has the task replaces it."""


def rules_in(rows: Iterable[Any]) -> dict[str, Rule]:
    """The rules by task name, from the rows of `STORED_RULES`."""
    return {name: _rule(value) for name, value in rows}


def stored_rules(connection: Connection) -> dict[str, Rule]:
    """The rules by task name."""
    return rules_in(fetch(connection, STORED_RULES))


def changed_rules(connection: Connection, rules: Mapping[str, Rule]) -> dict[str, Rule]:
    """The rules that differ from the stored ones. One without a retention removes only a rule of the same application."""
    stored = stored_rules(connection)
    return {
        name: rule
        for name, rule in rules.items()
        if rule != ((old := stored.get(name)) and old._replace(former=()))
        and (
            rule.retention or rule.failure_retention or (old and old.app in (rule.app, _UNREADABLE_RULE.app))
        )
    }


def store_rules(tx: Transaction, rules: Mapping[str, Rule]) -> None:
    """Store rules, and remove those that keep nothing."""
    state.lock_key(tx, StateNamespace.RETENTIONS)
    stored = stored_rules(tx.connection)
    for name, rule in sorted(rules.items()):
        former = _former(stored[name], rule, tx.now) if name in stored else []
        if rule.retention or rule.failure_retention or former:
            value = {
                "app": rule.app,
                "retention": rule.retention and rule.retention.total_seconds(),
                "failure_retention": rule.failure_retention and rule.failure_retention.total_seconds(),
                "options": sorted(rule.options),
                "former": [each._asdict() | {"retention": each.retention.total_seconds()} for each in former],
            }
            state.put(tx, StateNamespace.RETENTIONS, [(name, json.dumps(value))])
        else:
            state.delete(tx, StateNamespace.RETENTIONS, name)


class Span(NamedTuple):
    """The times from `since` on, and before `before`."""

    since: str
    before: str


class Cutoffs(NamedTuple):
    """The times before which tasks must have ended, and events been emitted, to be removed."""

    usual: str
    """Of events, and of completed and cancelled tasks without a rule."""
    failed: str
    """Of failed tasks without a rule."""
    own: Mapping[str, Mapping[str, str]]
    """By state and task name, where they differ from those, or `held` has the name."""
    held: Mapping[str, Mapping[str, Sequence[Span]]]
    """By state and task name, in order: when the tasks have ended that a former retention keeps, although they are older than their cutoff."""

    @classmethod
    def of_pool(cls, rules: Mapping[str, Rule], now: str, usual: str, failed: str) -> Cutoffs:
        """A task's own retention holds, whether it is shorter or longer."""
        return cls._of_rules(rules, now, usual, failed, shortens=True)

    @classmethod
    def on_request(cls, rules: Mapping[str, Rule], now: str, before: str) -> Cutoffs:
        """A task stays for its own retention if that is longer. Nothing that ended later than `before` is removed."""
        return cls._of_rules(rules, now, before, before, shortens=False)

    @classmethod
    def _of_rules(
        cls, rules: Mapping[str, Rule], now: str, usual: str, failed: str, *, shortens: bool
    ) -> Cutoffs:
        own: dict[str, dict[str, str]] = {each.value: {} for each in TERMINAL}
        held: dict[str, dict[str, list[Span]]] = {each.value: {} for each in TERMINAL}
        cutoffs = cls(usual, failed, own, held)
        for ended_as, (name, rule) in product(own, rules.items()):
            cutoff = default = cutoffs.default(ended_as)
            if ttl := rule.of(ended_as):
                cutoff = cutoff_of(ttl, now) if shortens else min(cutoff_of(ttl, now), default)
            spans = (
                Span(cutoff_of(each.retention, now), min(each.until, cutoff))
                for each in rule.former
                if each.of_failed == (ended_as == State.FAILED)
            )
            if kept := sorted(span for span in spans if span.since < span.before):
                held[ended_as][name] = kept
            if kept or cutoff != default:
                own[ended_as][name] = cutoff
        return cutoffs

    def default(self, ended_as: str) -> str:
        """The cutoff of the tasks in a state that have no rule."""
        return self.failed if ended_as == State.FAILED else self.usual

    def of(self, ended_as: str, name: str) -> str:
        """The cutoff of the tasks in a state that have this name."""
        return self.own[ended_as].get(name, self.default(ended_as))

    def outlived(self, ended_as: str, name: str) -> list[Span]:
        """When the tasks in a state that have this name must have ended to be removed."""
        spans, since = [], NEVER
        for held in self.held[ended_as].get(name, ()):
            spans.append(Span(since, held.since))
            since = max(since, held.before)
        spans.append(Span(since, self.of(ended_as, name)))
        return [span for span in spans if span.since < span.before]

    def removes(self, ended_as: str, name: str, ended_at: str) -> bool:
        """Whether a task is old enough to be removed."""
        return any(since <= ended_at < before for since, before in self.outlived(ended_as, name))

    def latest(self, ended_as: str) -> str:
        """The cutoff of the shortest retention in a state."""
        return max([self.default(ended_as), *self.own[ended_as].values()])


def cutoff_of(ttl: timedelta | None, now: str) -> str:
    """The time before which a task must have ended to have outlived a retention."""
    return NEVER if ttl is None else add_seconds(now, -ttl.total_seconds())


def _former(old: Rule, new: Rule, now: str) -> list[Former]:
    """The former retentions once `new` has replaced `old`. An option that a task gets again applies to all tasks, as any other does."""
    added, removed = new.options - old.options, old.options - new.options
    # A task that has ended in this very microsecond has ended before the change.
    until = add_seconds(now, 1e-6)
    dropped = []
    if old.retention and Option.RETENTION in removed:
        dropped.append(Former(False, old.retention, until))
    if (
        removed
        and Option.FAILURE_RETENTION not in new.options
        and old.failure_retention
        and old.failure_retention > (new.failure_retention or timedelta(0))
    ):
        dropped.append(Former(True, old.failure_retention, until))
    return dropped + [
        each
        for each in old.former
        if cutoff_of(each.retention, now) < each.until
        and Option.RETENTION not in added
        and not (each.of_failed and Option.FAILURE_RETENTION in added)
        and not any(
            other.of_failed == each.of_failed and other.retention >= each.retention for other in dropped
        )
    ]


def _rule(value: str) -> Rule:
    try:
        found = json.loads(value)
        usual, failure = (
            None if found[key] is None else timedelta(seconds=found[key])
            for key in ("retention", "failure_retention")
        )
        # Earlier releases did not store the options. With this guess, a shorter retention for failed tasks counts as a removed one.
        guessed = [Option.RETENTION] * bool(usual) + [Option.FAILURE_RETENTION] * (failure != usual)
        options = frozenset(map(Option, found.get("options", guessed)))
        former = tuple(
            Former(
                bool(each["of_failed"]),
                timedelta(seconds=each["retention"]),
                to_text(from_text(each["until"])),
            )
            for each in found.get("former", ())
        )
    except raised_by_dura(*UNREADABLE, KeyError, TypeError, OverflowError):
        return _UNREADABLE_RULE
    is_sound = all(each is None or each > timedelta(0) for each in (usual, failure))
    return Rule(str(found.get("app", "")), usual, failure, options, former) if is_sound else _UNREADABLE_RULE
