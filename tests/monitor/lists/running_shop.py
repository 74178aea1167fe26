"""A shop with a pool, and the healthy work that surrounds its incidents."""

from contextlib import closing

import pytest

from monitor.problems.tasks.incidents import HEALTHY, Shop
from support.stores.pools import hurry


@pytest.fixture
def shop(engine, path, clock, monkeypatch):
    hurry(monkeypatch)
    with closing(Shop(engine, path, clock)) as shop:
        shop.start_pool()
        yield shop


def do_healthy_work(shop, dice, share):
    for work in HEALTHY:
        if dice.random() < share:
            work(shop, dice)
    shop.settle()
