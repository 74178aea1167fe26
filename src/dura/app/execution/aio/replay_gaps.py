"""Gets the replay of an async function moving when it does not go the way that its history has recorded.

A call that was cancelled in an earlier run is "held": it does nothing until the function cancels it again. It is
only executed after all if the function has passed the point where it cancelled the call before.
"""

from collections.abc import Mapping
from typing import Final

from dura.app.execution.aio.call_runner import OpenCall, Work
from dura.app.execution.aio.timers import Activity
from dura.app.execution.execution import Execution
from dura.app.replay.completion_order import Order
from dura.app.replay.replay import RUN
from dura.base.log import logger_of

logger = logger_of("dura.app")

_PATIENCE: Final = 1.0
"""Seconds that a replay waits for the task's function to ask for the next stored outcome.

The function may be late because one of its asyncio tasks awaits something else, such as a request. After this
time, dura assumes that the code has changed, and this run does not wait again.
"""


class ReplayGaps:
    """The held calls of one run, and its patience with a function that is late. `calls` are its open calls."""

    def __init__(
        self, run: Execution, order: Order, activity: Activity, work: Work, calls: Mapping[str, OpenCall]
    ) -> None:
        self._run, self._order, self._activity, self._work, self._open = run, order, activity, work, calls
        self._held: dict[str, OpenCall] = {}
        self.held: Mapping[str, OpenCall] = self._held
        self._patient_until: float | None = None
        self._is_patient = True

    def hold(self, call: OpenCall) -> None:
        """Hold a call back, because an earlier run has cancelled it."""
        self._held[call.name] = call

    def release(self, name: str) -> bool:
        """Record that the function has cancelled a call, and return whether that call was held."""
        return self._held.pop(name, None) is not None

    def note_delivery(self) -> None:
        """Record that the function has received an outcome, so that the patience with it begins anew."""
        self._patient_until = None

    def bridge(self, *, is_patient: bool) -> float | None:
        """Try to get a replay moving when the function has not asked for the next stored outcome.

        The function may be held up by a timer, so this fires such a timer. Failing that, it may give the function
        more time.

        Args:
            is_patient: Whether giving the function more time is allowed.

        Returns:
            The seconds to wait, or None to continue without that outcome.
        """
        activity = self._activity
        if self.fire_harmless() or self._fire_renamed():
            return 0.0
        if not (is_patient and self._is_patient and activity.has_branches and (self._open or activity.named)):
            return None
        expected, is_on_its_way = self._order.expected(), activity.unnamed or activity.awaits_request()
        may_come = self._run.policy is None or self._run.policy.may_await_input()
        if not is_on_its_way and (expected in self._held or not may_come):
            return None
        if self._patient_until is None or is_on_its_way:
            self._patient_until = activity.stopwatch() + _PATIENCE
        left = self._patient_until - activity.stopwatch()
        self._is_patient = left > 0
        if not self._is_patient:
            logger.warning(
                "%s: the replay of task %s did not reach %r, although an earlier run did. The task "
                "continues, but its concurrent coroutines may run in a different order than before. Check "
                "whether the code has changed.",
                *(self._run.claim.task.name, self._run.task_id, expected),
            )
        return left if self._is_patient else None

    def fire_harmless(self) -> bool:
        """Fire one due timer that can safely fire without being stored, and return whether there was one.

        That is an `asyncio.sleep`, or a timer that the run was not going to store anyway.
        """
        return self._activity.fire_unrecorded() or self.fire_sleep()

    def fire_sleep(self) -> bool:
        """Fire one `asyncio.sleep` that is due and has no outcome, and return whether there was one."""
        for name, timer in self._activity.named.items():
            if timer.is_sleep and timer.has_rung and self._order.outcome(name) is None:
                self._work.cancel_timer(name)
                self._activity.fire(timer)
                return True
        return False

    def _fire_renamed(self) -> bool:
        """Fire a timeout that an earlier run stored under another name. Return whether one was fired.

        A deploy can change the name that dura derives for a timeout. If that timeout cancelled a call in the
        earlier run, the replay must still cancel that call.
        """
        order = self._order
        timers = [
            each
            for name, each in self._activity.named.items()
            if not each.is_sleep and order.outcome(name) is None
        ]
        for name in self._held if timers else ():
            if (recorded := order.unreached_timer_before(name)) is not None:
                order.drop(recorded)
                self._work.cancel_timer(timers[-1].name)
                self._activity.fire(timers[-1])
                return True
        return False

    def revive(self) -> bool:
        """Restart the calls that an earlier run cancelled, but that this run has not cancelled.

        A replay holds such a call back, because it expects the function to cancel it again. If a timeout
        whose name has changed can still do that, this fires the timeout instead. It returns True only in that
        case.
        """
        if not self._held:
            return False
        if self._fire_renamed():
            return True
        is_busy, unreached = self._work.has_calls(), self._order.first_unreached()
        for name, call in list(self._held.items()):
            if self._run.replay.call(name) is RUN and not (is_busy and self._order.is_after(name, unreached)):
                del self._held[name]
                self._order.discard(name)
                self._order.drop(name)
                self._work.add(call)
        return False
