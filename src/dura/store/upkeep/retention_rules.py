"""The retentions of tasks that have their own, and the times that follow from them for one cleanup.

The rules are stored by task name. So they hold for every task of that name, however and whenever it was spawned, and for every
program that cleans up.
"""

from __future__ import annotations

import json
from collections.abc import Iterable, Mapping
from datetime import timedelta
from typing import Any, Final, NamedTuple

from dura.clock import add_seconds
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


class Rule(NamedTuple):
    """How long the tasks of one name are kept. None leaves it to the program that cleans up."""

    app: str
    """The application that has stored it."""
    retention: timedelta | None
    failure_retention: timedelta | None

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
        if rule != (old := stored.get(name))
        and (
            rule.retention or rule.failure_retention or (old and old.app in (rule.app, _UNREADABLE_RULE.app))
        )
    }


def store_rules(tx: Transaction, rules: Mapping[str, Rule]) -> None:
    """Store rules, and remove those without a retention."""
    for name, rule in sorted(rules.items()):
        usual, failure = (each.total_seconds() if each else None for each in rule[1:])
        if usual or failure:
            value = json.dumps({"app": rule.app, "retention": usual, "failure_retention": failure})
            state.put(tx, StateNamespace.RETENTIONS, [(name, value)])
        else:
            state.delete(tx, StateNamespace.RETENTIONS, name)


class Cutoffs(NamedTuple):
    """The times before which tasks must have ended, and events been emitted, to be removed."""

    usual: str
    """Of events, and of completed and cancelled tasks without a rule."""
    failed: str
    """Of failed tasks without a rule."""
    own: Mapping[str, Mapping[str, str]]
    """By state and task name, where they differ from those."""

    @classmethod
    def of_pool(cls, rules: Mapping[str, Rule], now: str, usual: str, failed: str) -> Cutoffs:
        """A task's own retention holds, whether it is shorter or longer."""
        cutoffs = cls(usual, failed, {})
        own = {
            ended_as.value: {
                name: cutoff
                for name, rule in rules.items()
                if (ttl := rule.of(ended_as)) and (cutoff := cutoff_of(ttl, now)) != cutoffs.default(ended_as)
            }
            for ended_as in TERMINAL
        }
        return cutoffs._replace(own=own)

    @classmethod
    def on_request(cls, rules: Mapping[str, Rule], now: str, before: str) -> Cutoffs:
        """A task stays for its own retention if that is longer. Nothing that ended later than `before` is removed."""
        own = {
            ended_as: {name: cutoff for name, cutoff in by_name.items() if cutoff < before}
            for ended_as, by_name in cls.of_pool(rules, now, before, before).own.items()
        }
        return cls(before, before, own)

    def default(self, ended_as: str) -> str:
        """The cutoff of the tasks in a state that have no rule."""
        return self.failed if ended_as == State.FAILED else self.usual

    def of(self, ended_as: str, name: str) -> str:
        """The cutoff of the tasks in a state that have this name."""
        return self.own[ended_as].get(name, self.default(ended_as))

    def latest(self, ended_as: str) -> str:
        """The cutoff of the shortest retention in a state."""
        return max([self.default(ended_as), *self.own[ended_as].values()])


def cutoff_of(ttl: timedelta | None, now: str) -> str:
    """The time before which a task must have ended to have outlived a retention."""
    return NEVER if ttl is None else add_seconds(now, -ttl.total_seconds())


def _rule(value: str) -> Rule:
    try:
        found = json.loads(value)
        usual, failure = (
            None if found[key] is None else timedelta(seconds=found[key])
            for key in ("retention", "failure_retention")
        )
    except raised_by_dura(*UNREADABLE, KeyError, TypeError, OverflowError):
        return _UNREADABLE_RULE
    is_sound = all(each is None or each > timedelta(0) for each in (usual, failure))
    return Rule(str(found.get("app", "")), usual, failure) if is_sound else _UNREADABLE_RULE
