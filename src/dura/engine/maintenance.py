"""Maintenance of a store: removing old tasks, finding damage, and making the file smaller."""

from __future__ import annotations

from collections.abc import Callable
from datetime import datetime, timedelta
from typing import Final

from dura.base.checks import check_optional_function, check_optional_time
from dura.base.clock import add_seconds, to_text
from dura.db.counts import rebuild
from dura.engine.base import OpenedStore, actor_of
from dura.errors import InvalidValue, shown
from dura.records import Finding
from dura.store import invariants

_DEFAULT_RETENTION: Final = timedelta(days=30)


class MaintenanceCalls(OpenedStore):
    """The methods of `DurableEngine` that clean up, check and compact a store."""

    def cleanup(
        self,
        ttl: timedelta = _DEFAULT_RETENTION,
        *,
        before: datetime | None = None,
        actor: str | None = None,
        reason: str | None = None,
        progress: Callable[[int], object] | None = None,
        stopped: Callable[[], bool] | None = None,
    ) -> int:
        """Remove tasks that ended longer ago than `ttl`, with their runs, checkpoints and waits.

        A task with a longer `retention` or `failure_retention` of its own stays until that is over.

        Events older than `ttl` are removed too, if no wait names them and no live task is as old. So are the
        calls that no longer count for a rate limit. State is never removed. The work is done in short
        transactions with pauses, so that other writers hardly notice. If a cleanup is stopped, the next call
        continues its work.

        If a subclass overrides this method, pools call it with `ttl` and `stopped` whenever a retention is
        over. `ttl` is then the application's `retention`, or 1,000 years if it has none. Inside that call,
        `super().cleanup()` ignores `ttl` and `before`, and removes exactly the tasks that have outlived their
        retentions. If the override raises, the pool logs that and tries again later.

        Args:
            ttl: How long a task is kept after its end; 30 days by default.
            before: A time in the past, which is used instead of `ttl`. The tasks that ended before this time
                are removed.
            actor: The operator who cleans up, for the audit. The entry is updated by each transaction.
            reason: Why, for the audit.
            progress: Called after each transaction with the number of tasks removed so far.
            stopped: A function without parameters that is called before each transaction. If it returns true,
                the cleanup ends early.

        Returns:
            How many tasks were removed.

        Raises:
            InvalidValue: `ttl` is negative, or `before` is in the future.
        """
        from dura.engine.cleaning import clean_up, pool_cleanup
        from dura.store.retention_rules import Cutoffs, stored_rules

        cutoff = self._cutoff(ttl, check_optional_time(before, "before"))
        check_optional_function(progress, "progress")
        check_optional_function(stopped, "stopped")
        by, rules = actor_of(actor, reason), self.database.read(stored_rules)
        if (of_pool := pool_cleanup.get()) is not None and of_pool.path == self.database.path:
            return of_pool.run(self.database, by, progress, stopped)
        cutoffs = Cutoffs.on_request(rules, self.database.now(), cutoff)
        return clean_up(self.database, cutoffs, by, progress=progress, stopped=stopped)

    def _cutoff(self, ttl: timedelta, before: datetime | None) -> str:
        if not isinstance(ttl, timedelta) or ttl < timedelta(0):
            raise InvalidValue(f"ttl must be a timedelta of zero or more, not {shown(ttl)}")
        now = self.database.now()
        if before is None:
            return add_seconds(now, -ttl.total_seconds())
        if to_text(before) > now:
            raise InvalidValue(f"before must not be later than now ({now}): {before.isoformat()}")
        return to_text(before)

    def check(self, *, repair: bool = False) -> tuple[Finding, ...]:
        """Look for damage in the store, as `dura check` does.

        The call runs SQLite's own integrity check, and then checks every invariant of the store. It reads the
        whole file.

        Args:
            repair: Whether to correct wrong counters. Nothing else is ever changed.

        Returns:
            A `Finding` for each problem, as the store was before any repair. The result is empty if the store
                is sound.
        """
        found = self.database.findings()
        if repair and any(finding.rule == invariants.COUNTERS for finding in found):
            self.database.write(rebuild)
        return found

    def compact(self) -> tuple[int, int]:
        """Rewrite the store's file without its free pages, so that the file shrinks.

        Nobody else may use the store meanwhile. Afterwards, cleanups return their free pages to the file
        system. If the file also holds your own tables, the call may renumber the `rowid` of those that have
        no `INTEGER PRIMARY KEY`.

        Returns:
            The file's size before and after, in bytes.

        Raises:
            StoreBusy: Somebody else is using the store.
        """
        return self.database.compact()
