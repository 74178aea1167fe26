"""Finding out why tasks are not finished walks through no whole table."""

from random import Random

from db.sqlite.reading.query_plans import plans, scans, wanted
from dura.monitor.problems.collect import with_verdict
from dura.records import Want
from monitor.lists import running_shop, sites
from monitor.problems.tasks import incidents

shop = running_shop.shop
site = sites.site


def test_the_verdict_and_a_chain_are_read_along_indexes(shop, path, clock):
    dice = Random(0)
    running_shop.do_healthy_work(shop, dice, 1)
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


def test_waits_for_a_rate_are_read_along_indexes(site, path, clock):
    *_, last = (site.spawn("fetch", "acme", deadline=30) for _ in range(3))
    site.work()
    found = plans(path, clock, wanted(with_verdict(Want(task_id=last, sleepers=9))))
    assert sum("w.rate" in sql for sql in found) == 4
    assert scans(found) == []
    assert [line for lines in found.values() for line in lines if line.startswith("SCAN waits")] == []
