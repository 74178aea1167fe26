"""Decides how long ended tasks are kept: by the retention rules of their names, and by who still needs them.

A "cutoff" is the time before which a task must have ended to be removed. Rules are stored by task name, so
they apply to every task of that name, however and whenever it was spawned, and in every program that cleans
up.

A pool stores a rule for each of its task names, even without a retention. The rule has the application's
retention too, so that no other application's pool removes those tasks sooner.

A task is also kept as long as another task may read its result, or would spawn it again. That lasts until
the other task has completed, or has been removed and so cannot be requeued.

A retention that is removed from the code, perhaps only by a rollback, becomes a "former" retention. It still
protects the tasks that had ended by then. It never shortens their life: if the current retention is longer,
that one applies.
"""

import json
from collections.abc import Collection, Iterable, Mapping, Sequence
from datetime import timedelta
from enum import StrEnum
from itertools import product
from typing import Any, Final, NamedTuple

from dura.base.clock import add_seconds, from_text, to_text
from dura.base.reserved_names import ENDED
from dura.base.states import TERMINAL, State
from dura.db.connection import Connection
from dura.db.damaged_values import fetch
from dura.errors import UNREADABLE, raised_by_dura

NEVER: Final = ""
"""The cutoff that removes nothing, because no timestamp sorts before the empty string."""

STORED_RULES: Final = "SELECT task_name, retention FROM dura_definitions WHERE retention IS NOT NULL"


class Option(StrEnum):
    """An option in the application's code that sets a retention."""

    RETENTION = "retention"
    FAILURE_RETENTION = "failure_retention"
    APP_FAILURE_RETENTION = "app.failure_retention"


class Former(NamedTuple):
    """A retention that was removed from the code, but still protects the tasks that had ended by then."""

    of_failed: bool
    """True if this retention applies to failed tasks, False if to completed and cancelled ones."""
    retention: timedelta
    until: str
    """When the retention was removed. It only protects tasks that ended before this time."""


class Rule(NamedTuple):
    """How long the tasks of one name are kept. For None, the default of the program that cleans up applies."""

    app: str
    """The name of the application that stored this rule."""
    retention: timedelta | None
    failure_retention: timedelta | None
    options: frozenset[Option] = frozenset()
    """The options that the code sets. They distinguish a removed retention from a shortened one."""
    former: tuple[Former, ...] = ()
    app_retention: timedelta | None = None
    """The `retention` of the application, or None if it keeps its tasks for ever."""

    def of(self, ended_as: str) -> timedelta | None:
        """Return the retention for tasks that ended in the state `ended_as`."""
        return self.failure_retention if ended_as == State.FAILED else self.retention


_UNREADABLE_RULE: Final = Rule("", timedelta(days=365_000), timedelta(days=365_000))
"""The substitute for a damaged rule. It keeps all tasks, until a pool that has the task stores a new rule."""


def rules_in(rows: Iterable[Any]) -> dict[str, Rule]:
    """The rules by task name, from the rows of `STORED_RULES`."""
    return {name: _rule(value) for name, value in rows}


def stored_rules(connection: Connection) -> dict[str, Rule]:
    return rules_in(fetch(connection, STORED_RULES))


def replacement(old: Rule | None, new: Rule, now: str) -> str | None:
    """Return the JSON to store when a pool registers the rule `new`, or None if the stored rule `old` stays.

    A rule without a retention of the task's own does not replace another application's rule that has one.
    """
    if old is not None and not _replaces(new, old):
        return None
    former = [] if old is None else _former(old, new, now)
    return json.dumps(
        {
            "app": new.app,
            "app_retention": new.app_retention and new.app_retention.total_seconds(),
            "retention": new.retention and new.retention.total_seconds(),
            "failure_retention": new.failure_retention and new.failure_retention.total_seconds(),
            "options": sorted(new.options),
            "former": [each._asdict() | {"retention": each.retention.total_seconds()} for each in former],
        }
    )


class Span(NamedTuple):
    """A time interval that includes `since` and excludes `before`."""

    since: str
    before: str


class Cutoffs(NamedTuple):
    """The times before which tasks must have ended, and events been emitted, to be removed."""

    usual: str
    """The cutoff for completed and cancelled tasks that have no rule."""
    failed: str
    """The cutoff for failed tasks that have no rule."""
    own: Mapping[str, Mapping[str, str]]
    """Cutoffs by state and task name, for the names that differ from the default or appear in `held`."""
    held: Mapping[str, Mapping[str, Sequence[Span]]]
    """By state and task name, the sorted spans of end times that a former retention protects despite the cutoff."""
    events: str
    """The cutoff for events."""

    @classmethod
    def of_pool(
        cls, rules: Mapping[str, Rule], now: str, usual: str, failed: str, app: str, names: Collection[str]
    ) -> Cutoffs:
        """Return the cutoffs for a pool's automatic cleanup, where a task's own retention always applies.

        The pool belongs to the application `app`, and has the tasks `names`. It keeps other tasks at least as long
        as their application does. Events belong to nobody, so it keeps them as long as any other application.
        """
        cutoffs = cls._of_rules(rules, now, usual, failed, shortens=True, names=names)
        others = (rule for name, rule in rules.items() if name not in names and rule.app != app)
        return cutoffs._replace(events=min([usual, *(cutoff_of(rule.app_retention, now) for rule in others)]))

    @classmethod
    def on_request(cls, rules: Mapping[str, Rule], now: str, before: str) -> Cutoffs:
        """Return the cutoffs for a manual cleanup of the tasks that ended before `before`.

        A task's own retention only applies if it keeps the task longer.
        """
        return cls._of_rules(rules, now, before, before, shortens=False, names=rules)

    @classmethod
    def _of_rules(
        cls,
        rules: Mapping[str, Rule],
        now: str,
        usual: str,
        failed: str,
        *,
        shortens: bool,
        names: Collection[str],
    ) -> Cutoffs:
        own: dict[str, dict[str, str]] = {each.value: {} for each in TERMINAL}
        held: dict[str, dict[str, list[Span]]] = {each.value: {} for each in TERMINAL}
        cutoffs = cls(usual, failed, own, held, usual)
        for ended_as, (name, rule) in product(own, rules.items()):
            cutoff = default = cutoffs.default(ended_as)
            if ttl := rule.of(ended_as):
                cutoff = cutoff_of(ttl, now) if shortens else min(cutoff_of(ttl, now), default)
            elif name not in names:
                cutoff = min(cutoff_of(rule.app_retention, now), default)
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
        """Return the cutoff for tasks that ended in this state and have no rule."""
        return self.failed if ended_as == State.FAILED else self.usual

    def of(self, ended_as: str, name: str) -> str:
        """Return the cutoff for tasks with this name that ended in this state."""
        return self.own[ended_as].get(name, self.default(ended_as))

    def outlived(self, ended_as: str, name: str) -> list[Span]:
        """Return the spans of end times in which tasks with this state and name are old enough to be removed."""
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
        """Return the latest cutoff for tasks in this state, which is that of the shortest retention."""
        return max([self.default(ended_as), *self.own[ended_as].values()])


def cutoff_of(ttl: timedelta | None, now: str) -> str:
    """Return the time `ttl` before `now`, or `NEVER` if `ttl` is None."""
    return NEVER if ttl is None else add_seconds(now, -ttl.total_seconds())


def is_unfinished(task_id: str, condition: str = "TRUE") -> str:
    """SQL: whether the task `p` with this id exists, has not completed, and meets the condition.

    SQLite has to read through a task's params to reach its state. So the state is taken from the task's latest
    run, and the row of a completed task is not read.
    """
    return f"""(
        SELECT CASE WHEN (SELECT r.state FROM runs r WHERE r.task_id = p.task_id
            ORDER BY r.attempt DESC LIMIT 1) = 'completed'
                    THEN NULL WHEN {condition} THEN 1 END
        FROM tasks p WHERE p.task_id = {task_id}) IS NOT NULL"""  # noqa: S608 - of constants


_IS_OF_THIS_ROUND: Final = "p.enqueue_at <= t.enqueue_at"
_IS_PASSED_ON: Final = "instr(p.params, t.task_id) > 0"
_IS_AWAITED: Final = (
    f"(SELECT 1 FROM waits w WHERE w.event_name = '{ENDED}' || t.task_id LIMIT 1) IS NOT NULL"  # noqa: S608 - constants
)

IS_KEPT: Final = f"""(
    {is_unfinished("COALESCE(t.parent_id, t.kept_for)", _IS_OF_THIS_ROUND)} OR {_IS_AWAITED}
    OR (SELECT 1 FROM checkpoints c WHERE c.child_id = t.task_id AND {is_unfinished("c.task_id")} LIMIT 1) IS NOT NULL
    OR {is_unfinished("t.parent_id", _IS_PASSED_ON)} OR {is_unfinished("t.kept_for", _IS_PASSED_ON)}
)"""  # noqa: S608 - a constant
"""An SQL condition that is true if another task still needs the task `t`.

The other task may have spawned `t` since it last began or restarted, passed the id of `t` to `restart`, or
found `t` by its key. It may also be waiting for `t`.
"""


def with_judged(source: str) -> str:
    """Return a WITH clause that defines `judged`: tasks with their rowid as `seq` and `IS_KEPT` as `is_kept`.

    `source` is the SQL after FROM, which selects the tasks as `t`. Each parent that has not completed is read
    only once, not once per child.
    """
    return f"""
        WITH batch AS MATERIALIZED (
            SELECT t.rowid AS seq, t.task_id, t.task_name, t.state, t.enqueue_at, t.last_attempt_run,
                t.terminal_at, t.parent_id,
                   t.kept_for, t.spared FROM {source}
        ), parents AS MATERIALIZED (
            SELECT parent_id AS task_id,
                   (SELECT p.enqueue_at FROM tasks p
                       WHERE p.task_id = batch.parent_id AND +p.state != 'completed') AS enqueue_at
            FROM batch WHERE parent_id IS NOT NULL GROUP BY parent_id
        ), judged AS (
            SELECT t.*, CASE WHEN (SELECT {_IS_OF_THIS_ROUND} FROM parents p WHERE p.task_id = t.parent_id) THEN TRUE
                        ELSE {IS_KEPT} END AS is_kept FROM batch t
        )"""  # noqa: S608 - of constants


def _replaces(new: Rule, old: Rule) -> bool:
    if new == old._replace(former=()):
        return False
    is_others = old.app not in (new.app, _UNREADABLE_RULE.app) and (old.retention or old.failure_retention)
    return bool(new.retention or new.failure_retention or not is_others)


def _former(old: Rule, new: Rule, now: str) -> list[Former]:
    """Return the former retentions that still protect tasks after the rule `new` replaces `old`.

    If an option is added again, it applies to all tasks, and its former retention is dropped.
    """
    added, removed = new.options - old.options, old.options - new.options
    # Add a microsecond, so that a task that ended at exactly `now` counts as having ended before the change.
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
        usual, failure, of_app = (
            None if seconds is None else timedelta(seconds=seconds)
            for seconds in (found["retention"], found["failure_retention"], found.get("app_retention"))
        )
        options = frozenset(map(Option, found.get("options", ())))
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
    is_sound = all(each is None or each > timedelta(0) for each in (usual, failure, of_app))
    return (
        Rule(str(found.get("app", "")), usual, failure, options, former, of_app)
        if is_sound
        else _UNREADABLE_RULE
    )
