"""A list of pydantic models as a task's argument, a step's result and the task's result."""

import statistics
import time
from collections.abc import Callable
from datetime import UTC, datetime, timedelta
from decimal import Decimal
from functools import partial
from typing import Any
from uuid import UUID

from pydantic import BaseModel, TypeAdapter

from benchmarks.store import Store
from benchmarks.turn import PATIENCE_SECONDS
from dura import Context


class Item(BaseModel):
    """A record of JSON's own types."""

    id: int
    name: str
    price: float
    in_stock: bool
    tags: list[str]


class Order(BaseModel):
    """A record with other models, other types, and a field that is not set."""

    id: UUID
    placed_at: datetime
    total: Decimal
    items: list[Item]
    remark: str | None = None


def run(store: Store, *, size: int, tasks: int) -> dict[str, float]:
    """Processor time for about `size` bytes of JSON. pydantic alone writes and reads the list three times."""
    metrics: dict[str, float] = {}
    with store.open() as system:
        shapes = {
            "flat": (_item, system.app.task(_pass_items)),
            "nested": (_order, system.app.task(_pass_orders)),
        }
        with system.workers(1):
            for shape, (make, task) in shapes.items():
                sample = make(1_000)
                models = [make(number) for number in range(size // len(sample.model_dump_json()))]
                adapter = TypeAdapter(list[type(sample)])
                metrics[shape] = _cpu_seconds(partial(_complete, task), models, tasks)
                metrics[f"{shape} alone"] = 3 * _cpu_seconds(partial(_round_trip, adapter), models, tasks)
    return metrics


def _item(number: int) -> Item:
    tags = ["new", f"shelf {number % 50}"]
    return Item(id=number, name=f"Item number {number}", price=number / 4, in_stock=number % 3 > 0, tags=tags)


def _order(number: int) -> Order:
    placed_at = datetime(2026, 1, 1, tzinfo=UTC) + timedelta(minutes=number)
    items = [_item(number + each) for each in range(3)]
    return Order(id=UUID(int=number), placed_at=placed_at, total=Decimal(number) / 100, items=items)


def _pass_items(ctx: Context, items: list[Item]) -> list[Item]:
    return ctx.step("copy", _copy_items, items)


def _copy_items(items: list[Item]) -> list[Item]:
    return items


def _pass_orders(ctx: Context, orders: list[Order]) -> list[Order]:
    return ctx.step("copy", _copy_orders, orders)


def _copy_orders(orders: list[Order]) -> list[Order]:
    return orders


def _complete(task: Any, models: list[Any]) -> Any:
    return task.spawn(models).result(PATIENCE_SECONDS)


def _round_trip(adapter: TypeAdapter[Any], models: list[Any]) -> Any:
    return adapter.validate_json(adapter.dump_json(models))


def _cpu_seconds(copy: Callable[[list[Any]], Any], models: list[Any], times: int) -> float:
    """The median time of a call, after one that is checked and not timed."""
    if copy(models) != models:
        raise RuntimeError("the models have changed")
    seconds = []
    for _ in range(times):
        began = time.process_time()
        copy(models)
        seconds.append(time.process_time() - began)
    return statistics.median(seconds)
