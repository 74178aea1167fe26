"""The options `Limit`, `Rate` and `Debounce`, which apply across all tasks or steps that share a key."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Final

from dura.app.declaring.key_format import check_format
from dura.base.checks import check_integer, seconds_of
from dura.base.durations import Duration, is_unit
from dura.errors import InvalidValue, shown
from dura.store.rates import Demand

_MAX_PERIOD_SECONDS: Final = 366 * 86_400.0

_MAX_CALLS: Final = 10**12
"""Maximum `count` of a `Rate`. It is bounded because the running sum of all costs must fit into 64 bits."""

_MAX_KEY_CHARS: Final = 400
"""Maximum characters of a rate key that is stored unchanged. A longer key is shortened with a hash.

PostgreSQL cannot index very long keys, and a rate's key is only stored when the task runs, which is too late
to reject it.
"""

_QUIET_PERIODS: Final = 10
"""The default of `Debounce.at_most`, as a multiple of `quiet`."""


@dataclass(frozen=True, slots=True)
class Limit:
    """A limit on how many tasks with the same key may have begun and not yet ended.

    ```python
    @app.task(limit=Limit("order:{order_id}", 1))
    def ship(order_id: str) -> None: ...
    ```

    The limit applies across all pools and processes of a store. Each task that counts holds one slot. Tasks
    get slots in the order in which they became due, whatever their priority, unless the limit has
    `only_running`. A task that is spawned by its name, as with `engine.spawn_task` or `dura spawn`, gets in
    line only when a worker has claimed it. Such tasks keep their order if they have the same queue and priority,
    but a task from `Task.spawn` can overtake them.

    If you add a limit or lower its count, that also applies to the tasks that have not begun. Any other change
    applies only to new tasks.

    `app.task` refuses a key that names an unknown parameter. It also refuses two limits that have the same
    key and different counts.

    Args:
        key: A format string that may name the parameters of the task's function and their attributes, such as
            `"shop:{order.shop_id}"`. All tasks with the same key share the limit, even if their functions
            differ. The monitor shows keys, so they should contain no secrets.
        count: How many of those tasks may be under way. Tasks that sleep or wait count too.
        only_running: If true, a suspended task does not count. It gives up its slot, and gets in line for
            another slot when it is due. Tasks of a higher priority are first in that line, and a task in a
            paused queue leaves its slot to the others.
    """

    key: str
    count: int = 1
    only_running: bool = field(default=False, kw_only=True)

    def __post_init__(self) -> None:
        check_format(self.key, "limit")
        check_integer(self.count, "a limit's count", least=1)
        if not isinstance(self.only_running, bool):
            raise InvalidValue(f"only_running must be True or False, not {shown(self.only_running)}")


@dataclass(frozen=True, slots=True)
class Rate:
    """A limit on how many calls with the same key may begin within any period: `Rate("crm", 100, per=60)`.

    The rate applies across all pools and processes of a store. A call that has to wait occupies no worker and
    uses up no attempt. A task and a step can each have one rate:

    - A step's rate counts every call of the step's function. That includes a retry, and the repetition of a
      call after a crash. A replay that returns the step's stored result does not count.
    - A task's rate counts the first start of the task's function. It counts a later start only if the task
      has neither finished a step nor begun a wait. So to count every request to a service, put the rate on
      the step that sends the request.

    Args:
        key: A format string like the key of a `Limit`. The key of a step's rate names the parameters of the
            step's function. All tasks and steps with the same key share the rate, so give them the same
            `count` and `per`.
        count: How many calls may begin in one period. For steps with a `cost`, it limits the sum of their
            costs.
        per: The length of the period, up to a year. Give a duration, or a unit alone such as `"minute"`.
    """

    key: str
    count: int
    per: Duration = field(kw_only=True)

    def __post_init__(self) -> None:
        check_format(self.key, "rate")
        if check_integer(self.count, "a rate's count", least=1) > _MAX_CALLS:
            raise InvalidValue(f"a rate's count must be at most {_MAX_CALLS:,}, not {shown(self.count)}")
        _check_period(self._period(), "per")

    def demand(self, key: str, cost: int = 1) -> Demand:
        """Return the request that one call with this filled-in key and cost makes to the store's rate limiter."""
        if len(key) > _MAX_KEY_CHARS or "\0" in key:
            from hashlib import sha256  # Imported here because it is slow to load.

            key = key[:100].replace("\0", "") + "…" + sha256(key.encode()).hexdigest()
        return Demand(key, self.count, seconds_of(self._period(), "per"), cost)

    def _period(self) -> Duration:
        return f"1 {self.per}" if isinstance(self.per, str) and is_unit(self.per) else self.per


@dataclass(frozen=True, slots=True)
class Debounce:
    """A rule that merges a burst of spawns into one task: `Debounce("index:{page}", 30, at_most=300)`.

    Until that task begins, each further spawn with the same key replaces its arguments and postpones its
    start. Once it has begun, the next spawn creates a new task. The merged task has the arguments, metadata
    and `delay` of the latest spawn, and its `deadline` counts from that spawn. Its queue and priority are
    those of the first spawn.

    A debounced task is not the child of any task, so it continues if you cancel a task that has spawned it.
    You cannot spawn it with `options(key=...)`, or use it in `ctx.map`. `dura spawn` and the engine's methods
    that spawn a task by its name do not debounce.

    Args:
        key: A format string like the key of a `Limit`. It may name the parameters of the task's function.
        quiet: A duration of up to a year. The task starts when there has been no spawn with its key for this
            long.
        at_most: A duration of up to a year, which must not be shorter than `quiet`. The task starts at the
            latest this long after the first spawn. The default is ten times `quiet`.
    """

    key: str
    quiet: Duration
    at_most: Duration | None = field(default=None, kw_only=True)

    def __post_init__(self) -> None:
        check_format(self.key, "debounce")
        quiet = _check_period(self.quiet, "quiet")
        if self.at_most is not None and _check_period(self.at_most, "at_most") < quiet:
            raise InvalidValue(
                f"at_most ({shown(self.at_most)}) must not be shorter than quiet ({shown(self.quiet)})"
            )

    def seconds(self) -> tuple[float, float]:
        """Return `quiet` and `at_most` in seconds."""
        quiet = seconds_of(self.quiet, "quiet")
        return quiet, _QUIET_PERIODS * quiet if self.at_most is None else seconds_of(self.at_most, "at_most")


def _check_period(period: Duration, what: str) -> float:
    if not 0 < (seconds := seconds_of(period, what)) <= _MAX_PERIOD_SECONDS:
        raise InvalidValue(f"{what} must be more than 0 seconds and at most a year, not {shown(period)}")
    return seconds
