"""Finding out why tasks are not finished walks through no whole table."""

from random import Random

from dura.presentation.verdict import with_verdict
from dura.records import Want
from monitor import incidents, test_incidents
from sqlite.test_plans_of_views import plans, scans, wanted

shop = test_incidents.shop


def test_the_verdict_and_a_chain_are_read_along_indexes(shop, path, clock):
    dice = Random(0)
    test_incidents.do_healthy_work(shop, dice, 1)
    incidents.failed_task(shop, dice)
    incidents.deadlock(shop, dice)
    _, _, task_id, _ = incidents.hung_step(shop, dice)
    shop.let_time_pass()
    found = plans(path, clock, wanted(with_verdict(Want(task_id=task_id))))
    assert any("has_place" in sql for sql in found)
    assert scans(found) == []
    assert [
        line for lines in found.values() for line in lines if line.startswith(("SCAN waits", "SCAN p "))
    ] == []
