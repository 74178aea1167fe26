"""Writes the demo shop's data to the key-value state: sales, visitors, imports, stock and settings."""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from random import Random
from typing import Any

from dura import DurableEngine


def store_settings(engine: DurableEngine) -> None:
    """Store some values that only an operator changes."""
    settings = {
        "checkout": {"methods": ["card", "transfer"], "vouchers": {"enabled": True, "percent": 10}},
        "shipping": {
            "free_from": 50,
            "carriers": {"parcels": "Parcel Post", "furniture": "Two Men and a Van"},
        },
    }
    engine.set_state_many(namespace="settings", items=settings)


def count_sale(engine: DurableEngine, amount: int, items: Sequence[str], method: str) -> None:
    """Add an order of `amount` EUR, which was paid by `method`, to the sales and the sold items."""

    def add_order(sales: dict[str, Any]) -> dict[str, Any]:
        paid = sales["paid_by"]
        return {
            "orders": sales["orders"] + 1,
            "eur": sales["eur"] + amount,
            "paid_by": {**paid, method: paid.get(method, 0) + 1},
            "latest": {"eur": amount, "items": list(items)},
        }

    def add_items(sold: dict[str, int]) -> dict[str, int]:
        return dict((Counter(sold) + Counter(items)).most_common())

    no_sales = {"orders": 0, "eur": 0, "paid_by": {}}
    engine.update_state(namespace="analytics", key="sales", fn=add_order, default=no_sales)
    engine.update_state(namespace="analytics", key="sold_items", fn=add_items, default={})


def count_visitors(engine: DurableEngine, dice: Random) -> None:
    """Store random numbers of current visitors, so that the State view has a value that keeps changing."""
    pages = {"home": dice.randint(20, 40), "products": dice.randint(50, 90), "checkout": dice.randint(1, 9)}
    online = sum(pages.values())
    phones = round(online * dice.uniform(0.5, 0.7))
    visitors = {"online": online, "pages": pages, "devices": {"phone": phones, "desktop": online - phones}}
    engine.set_state(namespace="analytics", key="live_visitors", value=visitors)


def record_import(engine: DurableEngine, supplier: str, rows: int, total: int) -> None:
    """Store how many of a supplier's rows have been imported."""
    value = {"rows": {"read": rows, "total": total}, "finished": rows == total}
    engine.set_state(namespace="catalog.imports", key=supplier, value=value)


def record_stock(engine: DurableEngine, aisle: str, shelves: dict[str, int]) -> None:
    """Store the number of products on each shelf of an aisle."""
    value = {"products": sum(shelves.values()), "shelves": shelves}
    engine.set_state(namespace="catalog.stock", key=f"aisle {aisle}", value=value)
