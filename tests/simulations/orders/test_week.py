"""In a bad week, an operator who follows dura's advice ends each paid order shipped or refunded, once.

`DURA_TEST_SEEDS=17` or `0-999` runs those seeds.
"""

from collections import Counter
from random import Random
from typing import Final

import pytest

from dura import Monitor, Step
from dura.records import Want
from simulations.orders.harsh_shop import HarshShop
from simulations.orders.shop import Order, Shop, ShopWithoutRecalls
from simulations.orders.week import judge, live_through
from support.processes.sandboxes import sandbox_on
from support.runner.searching import CHOSEN_SEEDS, usual_or_new
from support.scenarios.kinds import both_kinds

pytestmark = [pytest.mark.search, pytest.mark.slow, pytest.mark.release]

SEEDS: Final = range(3)
HARSH_SEEDS: Final = range(5, 6)


def seeds(server, usual=SEEDS):
    return CHOSEN_SEEDS or usual_or_new(usual if server is None else usual[:1])


@both_kinds
def test_each_paid_order_ends_shipped_or_refunded_once(kind, server, count):
    seen = Counter()
    for seed in seeds(server):
        with sandbox_on(server) as sandbox:
            sandbox.run_schedules = False
            shop = Shop(sandbox, kind, Random(f"crashes {kind} {seed}"))
            faults = live_through(shop, Random(f"week {kind} {seed}"))
            faults += judge(shop.orders)
            assert shop.app.engine.check() == ()
        if faults:
            again = f"DURA_TEST_SEEDS={seed} pytest tests/simulations/orders/test_week.py{' --postgres' * bool(server)}"
            pytest.fail("\n".join([again, *faults, "", *shop.story]), pytrace=False)
        seen += shop.seen
    count("paid orders in bad weeks", seen["charge"])
    if seeds(server) == SEEDS:
        assert seen.keys() >= {
            "decline",
            "ship",
            "refund",
            "alert",
            "crash",
            "answer",
            "no answer",
            "requeue",
        }


def week_without_recalls(kind, seed, server):
    """Return the shop and its faults."""
    with sandbox_on(server) as sandbox:
        sandbox.run_schedules = False
        shop = ShopWithoutRecalls(sandbox, kind, Random(f"crashes {kind} {seed}"))
        unsolved = live_through(shop, Random(f"week {kind} {seed}"))
        assert shop.app.engine.check() == ()
    return shop, [*unsolved, *judge(shop.orders)]


@both_kinds
def test_an_irreversible_shipment_is_never_refunded_and_every_other_payment_is(kind, server, count):
    for seed in seeds(server, SEEDS[:1]):
        shop, faults = week_without_recalls(kind, seed, server)
        if faults:
            again = f"DURA_TEST_SEEDS={seed} pytest tests/simulations/orders/test_week.py{' --postgres' * bool(server)}"
            pytest.fail("\n".join([again, *faults, "", *shop.story]), pytrace=False)
        count("paid orders with irreversible shipments", shop.seen["charge"])
        if seed == SEEDS[0]:
            assert shop.seen.keys() >= {"ship", "refund", "crash", "lost reply", "answer"}


def is_reported(shop, payment):
    """If the child that has shipped was replaced, the report is on that child, and not on the order."""
    replaced = [each for each in shop.refused[payment] if shop.app.info(each).replaced_by]
    with Monitor(shop.app.engine.database.address) as monitor:
        tasks = [monitor.snapshot(Want(task_id=each)).task for each in (payment, *replaced)]
    return any(each.kind == "may_have_happened" for task in tasks for each in task.discrepancies)


def harsh_week(kind, seed, server):
    """Return the shop and its faults. A refused automatic retry excuses a refund, if dura has reported it."""
    with sandbox_on(server) as sandbox:
        sandbox.run_schedules = False
        shop = HarshShop(sandbox, kind, Random(f"crashes {seed}"))
        with shop.open():
            unsolved = live_through(shop, Random(f"harsh week {seed}"))
        assert shop.app.engine.check() == ()
        reported = [each for each in shop.refused.keys() - shop.doubted if is_reported(shop, each)]
    return shop, [*unsolved, *judge(shop.orders, excused=reported)]


@both_kinds
def test_no_refund_overtakes_its_charge_or_follows_a_shipment_in_silence(kind, server, count):
    for seed in seeds(server, HARSH_SEEDS):
        shop, faults = harsh_week(kind, seed, server)
        if faults:
            again = f"DURA_TEST_SEEDS={seed} pytest tests/simulations/orders/test_week.py{' --postgres' * bool(server)}"
            pytest.fail("\n".join([again, *faults, "", *shop.story]), pytrace=False)
        count("paid orders with a slow bank and a strict carrier", shop.seen["charge"])
        if seed in HARSH_SEEDS:
            assert shop.seen.keys() >= {
                "cancelled while paying",
                "refused retry",
                "refused answer",
                "set-result",
            }


def test_without_the_option_shipped_orders_are_refunded(monkeypatch):
    monkeypatch.setattr(ShopWithoutRecalls, "ship", Step("ship"))
    monkeypatch.setattr(ShopWithoutRecalls, "troubles", ("no mail", "lost replies"))
    _, faults = week_without_recalls("ordinary", 0, None)
    assert any(each.endswith("charge, ship, refund") for each in faults)


@pytest.mark.parametrize(
    "effects",
    [
        "charge",
        "decline decline",
        "charge charge ship",
        "charge refund refund",
        "charge ship ship",
        "charge ship recall",
        "charge refund ship",
        "charge ship refund",
    ],
)
def test_the_judge_finds_each_wrong_end(effects):
    assert list(judge([Order("child", "usual", payments={"a": effects.split()})]))
