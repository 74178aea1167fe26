"""Drives the README's `shop.py`: `begin` under a release, then `finish` under today's code. The shop prints its effects."""

import sys
from importlib import import_module

from dura import DurableEngine
from releases.programs.program import work
from releases.stores.world import HOUR, World


def begin() -> None:
    for order in ("sleeping", "approved", "refused", "cancelled", "unanswered"):
        spawn(order)
    work(shop.app)
    shop.app.answer(spawn("sleeping"), True)
    work(shop.app)
    spawn("pending")


def finish() -> None:
    shop.app.answer(spawn("approved"), True)
    shop.app.answer(spawn("refused"), False)
    spawn("cancelled").cancel()
    work(shop.app)
    shop.app.answer(spawn("pending"), True)
    work(shop.app)
    world.seconds += 25 * HOUR
    work(shop.app)


def spawn(order: str):
    """For an order that exists, the key gives its handle."""
    items = [["a", "b"]] if hasattr(shop, "send_receipt") else []  # Up to 2.4.0, an order has items.
    return shop.order.options(key=order).spawn(order, *items)


def print_line(*words: str) -> None:
    """`print` writes word by word, so the lines of two workers could mix."""
    sys.stdout.write(" ".join(words) + "\n")


if __name__ == "__main__":
    phase, address = sys.argv[1:]
    shop, world = import_module("shop"), World()
    shop.print = print_line
    shop.app.use(engine := DurableEngine(address, clock=world.now, synchronous="NORMAL"))
    {"begin": begin, "finish": finish}[phase]()
    engine.close()
