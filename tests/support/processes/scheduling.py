"""Schedules in stores that have no application."""

from dura import Cron, DurableEngine, Every
from dura.app.scheduler import Scheduler
from dura.base.ids import new_ids
from dura.engine import new_task

NIGHTLY = Cron("0 2 * * *", tz="Europe/Berlin")


def scheduled(
    engine: DurableEngine, when: Cron | Every = NIGHTLY, params: object = None, name: str = "nightly"
) -> Scheduler:
    """Register a schedule, as a pool does when it starts."""
    return Scheduler(engine, "shop", {name: (when, new_task(new_ids(2), name="report", params=params))})
