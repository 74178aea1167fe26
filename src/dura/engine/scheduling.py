"""Calls that decide when tasks may start: pausing and limiting queues, and operating schedules."""

from __future__ import annotations

from functools import partial

from dura.base.checks import check_integer, check_name
from dura.engine.base import OpenedStore, actor_of
from dura.records import TaskRef
from dura.store import operators


class SchedulingCalls(OpenedStore):
    """The methods of `DurableEngine` that pause, resume and limit queues, and that operate schedules."""

    def pause_queue(self, queue: str, *, actor: str | None = None, reason: str | None = None) -> bool:
        """Pause a queue: no worker of any process starts its tasks until `resume_queue`. Running tasks continue.

        Args:
            queue: The queue. It need not have tasks yet.
            actor: Who pauses it, for the audit.
            reason: Why, for the audit.

        Returns:
            False if it was paused already.
        """
        check_name(queue, "queue")
        by = actor_of(actor, reason)
        return self.database.write(lambda tx: operators.pause(tx, queue, by))

    def resume_queue(self, queue: str, *, actor: str | None = None, reason: str | None = None) -> bool:
        """Resume a paused queue.

        Args:
            queue: The queue.
            actor: Who resumes it, for the audit.
            reason: Why, for the audit.

        Returns:
            False if it was not paused.
        """
        check_name(queue, "queue")
        by = actor_of(actor, reason)
        return self.database.write(lambda tx: operators.resume(tx, queue, by))

    def limit_queue(self, queue: str, concurrency: int | None) -> None:
        """Set how many tasks of a queue may run at once, in all pools together. Running tasks continue.

        Args:
            queue: The queue. It need not have tasks yet.
            concurrency: The number of tasks. Pass None to remove the limit.
        """
        check_name(queue, "queue")
        if concurrency is not None:
            check_integer(concurrency, "concurrency", least=1)
        self.database.write(lambda tx: operators.limit_queue(tx, queue, concurrency))

    def pause_schedule(self, name: str, *, actor: str | None = None, reason: str | None = None) -> bool:
        """Pause a schedule: it spawns no tasks until `resume_schedule`, also after workers have restarted.

        The due times that it holds for an earlier task are dropped.

        Args:
            name: The schedule.
            actor: Who acts, for the audit.
            reason: Why, for the audit.

        Returns:
            False if it was paused already.

        Raises:
            ActionRefused: There is no such schedule.
        """
        from dura.store import schedules

        return self.database.write(
            partial(schedules.pause, name=check_name(name, "a schedule's name"), by=actor_of(actor, reason))
        )

    def resume_schedule(self, name: str, *, actor: str | None = None, reason: str | None = None) -> bool:
        """Resume a paused schedule. The due times that have passed during the pause are skipped.

        Args:
            name: The schedule.
            actor: Who acts, for the audit.
            reason: Why, for the audit.

        Returns:
            False if it was not paused.

        Raises:
            ActionRefused: There is no such schedule.
        """
        from dura.store import schedules

        return self.database.write(
            partial(schedules.resume, name=check_name(name, "a schedule's name"), by=actor_of(actor, reason))
        )

    def run_schedule(self, name: str, *, actor: str | None = None, reason: str | None = None) -> TaskRef:
        """Spawn the task of a schedule now, even if it is paused or its last task has not ended.

        Its next due time stays as it is.

        The task's `ctx.scheduled_for` is the present time.

        Args:
            name: The schedule.
            actor: Who acts, for the audit.
            reason: Why, for the audit.

        Returns:
            The new task.

        Raises:
            ActionRefused: There is no such schedule.
        """
        from dura.store import schedules

        if self._refuse_tests:
            self._refuse_tests()
        return self.database.write(
            partial(schedules.run_now, name=check_name(name, "a schedule's name"), by=actor_of(actor, reason))
        )

    def delete_schedule(self, name: str, *, actor: str | None = None, reason: str | None = None) -> None:
        """Delete a schedule, but keep the tasks that it has spawned.

        A worker that has the schedule in its code registers it again when it starts.

        Args:
            name: The schedule.
            actor: Who acts, for the audit.
            reason: Why, for the audit.

        Raises:
            ActionRefused: There is no such schedule.
        """
        from dura.store import schedules

        self.database.write(
            partial(schedules.delete, name=check_name(name, "a schedule's name"), by=actor_of(actor, reason))
        )
