"""Pools clean up through an overridden `cleanup`, which removes the same tasks as a pool without one."""

from collections.abc import Callable
from datetime import timedelta
from pathlib import Path
from types import MethodType
from typing import Any

import pytest

from dura import Dura, DurableEngine
from dura.app.periodic_jobs import Cleaner
from support.processes.waiting import wait_until
from support.stores.clocks import ManualClock

DAY = timedelta(days=1)
inherited = DurableEngine.cleanup


def passes_all(self, ttl=30 * DAY, *, before=None, actor=None, reason=None, progress=None, stopped=None):
    return inherited(self, ttl, before=before, actor=actor, reason=reason, progress=progress, stopped=stopped)


OVERRIDES: dict[str, Callable[..., Any]] = {
    "passes all": passes_all,
    "passes none": lambda self, *args, **kwargs: inherited(self),
    "takes a ttl": lambda self, ttl=30 * DAY: inherited(self, ttl),
    "takes keywords": lambda self, **kwargs: inherited(self, **kwargs),
    "takes none": lambda self: inherited(self) and None,
}


def override(engine: DurableEngine, method: Callable[..., Any]) -> None:
    engine.cleanup = MethodType(method, engine)  # type: ignore[method-assign]


def end(engine: DurableEngine, *names: str) -> None:
    for name in names:
        engine.cancel_task(engine.spawn_task(name=name, params=None).task_id)


def left(engine: DurableEngine) -> list[str]:
    return sorted(engine.task_counts_by_name_and_state())


@pytest.mark.parametrize("method", OVERRIDES.values(), ids=OVERRIDES)
@pytest.mark.parametrize(
    ("retention", "stay"), [(None, ["order", "young"]), (365 * DAY, ["order", "young"]), (DAY, [])]
)
def test_it_removes_what_has_outlived_its_retention_whatever_it_passes_on(
    engine: DurableEngine, clock: ManualClock, method: Any, retention: timedelta | None, stay: list[str]
) -> None:
    app = Dura(engine.database.address, retention=retention)
    app.use(engine)
    app.task(name="ping", retention="1h")(lambda: None)
    app.register_rules()
    end(engine, "order")
    clock.advance(100 * 86_400)
    end(engine, "ping", "young")
    clock.advance(2 * 86_400)
    override(engine, method)
    Cleaner(engine, retention).turn(bool)
    assert left(engine) == stay
    inherited(engine, DAY)
    assert left(engine) == []


def test_a_pool_calls_it_with_the_retention_before_anything_is_removed(
    tmp_path: Path, clock: ManualClock
) -> None:
    class Archiving(DurableEngine):
        def cleanup(self, ttl=30 * DAY, **options):
            seen.append((ttl, left(self)))
            archive.cleanup(10 * DAY)
            return super().cleanup(ttl, **options)

    seen: list[Any] = []
    engine, archive = Archiving(tmp_path / "a.db", clock=clock), DurableEngine(tmp_path / "b.db", clock=clock)
    app = Dura(tmp_path / "a.db", retention=DAY)
    app.use(engine)
    app.task(name="order")(lambda: None)
    end(engine, "order")
    end(archive, "order")
    clock.advance(2 * 86_400)
    with app.workers(1):
        wait_until(lambda: not left(engine))
    assert (seen, left(archive)) == ([(DAY, ["order"])], ["order"])
    engine.close()
    archive.close()


@pytest.mark.parametrize("error", [OSError, SystemExit])
def test_nothing_is_removed_while_it_raises(
    engine: DurableEngine, clock: ManualClock, error: type[BaseException]
) -> None:
    def fails(self: DurableEngine, *args: Any, **kwargs: Any) -> int:
        raise error("the archive is full")

    end(engine, "order")
    clock.advance(2 * 86_400)
    cleaner = Cleaner(engine, DAY)
    override(engine, fails)
    with pytest.raises(error, match="the archive is full"):
        cleaner.turn(bool)
    with pytest.raises(error, match="the archive is full"):
        cleaner.clean()
    assert left(engine) == ["order"]
    override(engine, passes_all)
    cleaner.turn(bool)
    assert left(engine) == []


def test_it_stops_with_the_pool_although_it_drops_its_arguments(
    engine: DurableEngine, clock: ManualClock
) -> None:
    end(engine, "order")
    clock.advance(2 * 86_400)
    override(engine, OVERRIDES["passes none"])
    assert Cleaner(engine, DAY).clean(lambda: True) == 0
    assert left(engine) == ["order"]
