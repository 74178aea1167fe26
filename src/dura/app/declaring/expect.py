"""The option `Expect`, which declares how soon and how often tasks should run, so that dura can warn."""

from __future__ import annotations

from dataclasses import dataclass, fields
from typing import Final

from dura.base.checks import seconds_of
from dura.base.durations import Duration
from dura.errors import InvalidValue, shown

_MAX_DAYS: Final = {"start_within": 366, "finish_within": 366, "every": 8}
"""The longest duration that each argument allows, in days.

After a cleanup, only the statistics in `store/series.py` show when tasks were spawned. They are kept
for nine days, so `every` has to be shorter.
"""


@dataclass(frozen=True, kw_only=True, slots=True)
class Expect:
    """What you expect of a task: how soon it starts, how soon it ends, and how often a new one arrives.

    ```python
    @app.task(expect=Expect(start_within="1m", finish_within="10m", every="15m"))
    def ingest(order_id: str) -> None: ...
    ```

    An expectation only raises a warning of the kind `unmet_expectation`, in `dura status`, the metrics and the
    monitor. It never changes how tasks run; to end a late task, give it a `deadline`. The warning lasts while
    a task is late. After a late start or completion, it lasts for at least five minutes, and until a later one
    is in time. A late task is forgotten when cleanup removes it, or after nine days.

    A limit replaces some of dura's own warnings, but only while all expectations of the name are met.

    Both limits count from the time at which a task is due: its spawn, the end of its delay or its debouncing,
    a requeue, or a `ctx.restart`. A wait in a paused queue, for a `Limit` or for a `Rate` counts too. The
    store does not keep that time for ever. Once a task has got its slot or its turn, it counts from then, and
    once it has been suspended, it may count from its first start. So a warning may come late, but never early.

    Workers store the expectations when they start, so the code that started last decides. They apply to all
    tasks of the name and of its former name, also while no worker runs.

    Args:
        start_within: A duration of up to a year, within which a task first starts. It replaces dura's own
            warnings about tasks of this name that wait for a worker, a key or a rate. Within that time,
            a queue without a worker is not critical.
        finish_within: A duration of up to a year, within which a task ends, including its sleeps, waits and
            retries. It replaces dura's own warnings that tasks of this name wait, hang, have become slower or
            hold up their schedule. Failures still raise their alarms, and so does a hang that others wait for.
        every: The longest time without a new task, up to eight days. Nights and holidays count too. It counts
            from the latest new task, but at most from when you first declared it. A spawn that returns an
            existing task is no new task. The expectation outlasts the task's code, so that you notice a lost
            import. If you remove the task on purpose, run `dura delete-state PATH dura.expectations NAME`.

    Raises:
        InvalidValue: No argument is given, or a duration is invalid.
    """

    start_within: Duration | None = None
    finish_within: Duration | None = None
    every: Duration | None = None

    def __post_init__(self) -> None:
        if not (seconds := self.seconds()):
            raise InvalidValue(
                'Expect needs start_within, finish_within or every, as in Expect(start_within="1m")'
            )
        for part, limit in seconds.items():
            if not 0 < limit <= _MAX_DAYS[part] * 86_400:
                raise InvalidValue(
                    f"{part} must be more than 0 seconds and at most {_MAX_DAYS[part]} days, "
                    f"not {shown(getattr(self, part))}"
                )

    def seconds(self) -> dict[str, float]:
        """Return the durations that are given, in seconds, by the names of their arguments."""
        given = {field.name: getattr(self, field.name) for field in fields(self)}
        return {part: float(seconds_of(value, part)) for part, value in given.items() if value is not None}
