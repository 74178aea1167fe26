"""Among any healthy work, the first line of the verdict names the incident that was planted; without one, there is no alarm."""

import json
import re
from contextlib import closing
from random import Random

import pytest

from dura.cli import main as dura
from dura.monitor.format.cells import plain
from dura.monitor.problems.collect import alarms, verdict
from dura.monitor.task.explain import sentence
from monitor.lists import running_shop
from monitor.lists.running_shop import do_healthy_work
from monitor.problems.tasks import incidents
from monitor.problems.tasks.incidents import INCIDENTS, Shop
from support.processes.waiting import wait_until
from support.runner.searching import SOAK
from support.stores.pools import hurry
from support.stores.stores import rows

pytestmark = pytest.mark.slow

shop = running_shop.shop

ROUNDS = 10 if SOAK else 2


def first_line(shop):
    return plain(verdict(shop.look(), shop.clock())[0])


@pytest.mark.parametrize("seed", range(3 * ROUNDS))
def test_a_healthy_store_has_no_alarm(shop, seed):
    do_healthy_work(shop, Random(seed), 0.6 if seed else 1)
    for seconds in (10, 100, 7200):
        shop.let_time_pass(seconds)
        assert alarms(shop.problems()) == []
        assert first_line(shop).startswith("○ no alarm  ")


@pytest.mark.parametrize("seed", range(ROUNDS))
@pytest.mark.parametrize("plant", INCIDENTS)
def test_the_first_line_names_the_cause_that_was_planted(shop, plant, seed):
    dice = Random(f"{plant.__name__} {seed}")
    do_healthy_work(shop, dice, 0.5)
    kind, words, task_id, cause = plant(shop, dice)
    # A line is only stuck if two recordings have seen it stand.
    shop.let_time_pass(600)
    shop.let_time_pass(600)
    assert shop.problems()[0].kind == kind, first_line(shop)
    assert first_line(shop).startswith("! ")
    assert words in first_line(shop)
    row = shop.problems()[0]
    assert 0 < len(row.reason) <= 50, "a table's row has little room"
    assert row.since is None or row.since <= shop.clock()
    if task_id is not None:
        assert shop.why(task_id)[-1].cause == cause


def without_ids(text):
    return re.sub(" [0-9a-f]{8}", "", text)


def test_a_chain_leads_through_keys_and_children_to_the_line_of_code(shop, path, capsys):
    shop.spawn("build")
    shop.settle()
    shop.spawn("deploy", "prod", ["parent", "build", "once"])
    waiting = [shop.spawn("deploy", "prod", []) for _ in range(5)]
    shop.settle(running=1)
    shop.let_time_pass(7200)
    assert without_ids(plain(sentence(shop.why(waiting[-1]), shop.clock()))) == (
        "deploy waits for limit key deploy:prod, held by deploy, which waits for parent, "
        "which waits for its child parent, "
        "which waits for build, which has been in step upload for 2h (usually 0s)"
    )
    [problem] = shop.problems()
    assert (problem.severity, problem.tasks) == ("critical", 9)
    assert problem.label == "build"
    assert re.match(
        r"has hung for 2h at incidents.py:\d+; this blocks 8 other tasks \(.*step upload", problem.sentence
    )
    assert plain(problem.text).endswith("(step upload usually takes 0s; the line is self.unstuck.wait(120))")
    assert dura(["why", str(path), waiting[-1]]) == 0
    assert "self.unstuck.wait(120)" in capsys.readouterr().out
    assert dura(["why", str(path), waiting[-1], "--json"]) == 0
    assert json.loads(capsys.readouterr().out)["why"][0]["subject"] == "deploy:prod"

    shop.engine.release_task(problem.task_id, actor="ann")
    wait_until(lambda: shop.engine.get_task(waiting[-1]).state == "completed")
    assert alarms(shop.problems()) == []
    assert dura(["why", str(path), waiting[-1]]) == 0
    assert " ago: completed" in capsys.readouterr().out


def test_cancelling_the_task_that_the_verdict_names_ends_a_deadlock(shop):
    incidents.deadlock(shop, Random(0))
    [problem] = shop.problems()
    shop.engine.cancel_task(problem.task_id, actor="ann")
    wait_until(lambda: not shop.look().totals().keys() & {"pending", "running", "sleeping"})
    assert "deadlock" not in {problem.kind for problem in shop.problems()}


def test_a_failed_family_alarms_until_its_root_is_acknowledged(shop):
    root = shop.spawn("parent", ["parent", "import_strictly"])
    wait_until(lambda: shop.engine.get_task(root).state == "failed")
    assert sum(problem.tasks for problem in alarms(shop.problems()) if problem.kind == "failed") == 5
    shop.engine.acknowledge_task(root, actor="ann")
    assert alarms(shop.problems()) == []


def test_a_child_that_fails_after_its_parent_was_acknowledged_alarms_again(shop):
    root = shop.spawn("import_strictly")
    wait_until(lambda: shop.engine.get_task(root).state == "failed")
    shop.engine.acknowledge_task(root, actor="ann")
    shop.clock.advance(1)
    [(child,), _] = rows(
        shop.path, "SELECT task_id FROM tasks WHERE task_name = 'parse' AND state = 'failed'"
    )
    shop.engine.requeue_task(child)
    shop.settle()
    assert [(problem.kind, problem.tasks) for problem in shop.problems()] == [("failed", 1)]


def test_a_loop_stays_blocked_after_the_task_that_blocks_it_was_cancelled(shop):
    blocker = shop.spawn("block", "once")
    shop.settle(running=1)
    shop.let_time_pass()
    shop.engine.cancel_task(blocker, undo=False)
    [problem] = shop.problems()
    assert (problem.kind, problem.severity) == ("blocked_loop", "critical")
    other = shop.spawn("block")
    shop.settle(running=1)
    [problem] = shop.problems()
    assert re.fullmatch(
        r"worker \S+ has had its event loop blocked for 20m at incidents.py.*", plain(problem.text)
    )
    assert shop.why(other)[-1].cause == "blocked_loop"


@pytest.mark.parametrize(("seconds", "cause"), [(86_400, "timer"), (500, "hung")])
def test_a_sleep_of_asyncio_is_no_hang_until_it_should_have_ended(shop, seconds, cause):
    task_id = shop.spawn("nap", seconds, 9)

    def sleep_is_recorded():
        shop.clock.advance(10)
        step = shop.why(task_id)[-1].step
        return step is not None and step.sleep_seconds == seconds

    wait_until(sleep_is_recorded)
    shop.clock.advance(3700)
    # On a busy machine, a loop can seem blocked for a moment after the clock has jumped.
    wait_until(lambda: shop.why(task_id)[-1].cause == cause)
    wait_until(lambda: [each.kind for each in alarms(shop.problems())] == ["hung"] * (cause == "hung"))
    shop.engine.cancel_task(task_id, undo=False)


def test_a_queue_stands_still_half_a_minute_after_its_only_worker_got_stuck(engine, path, clock, monkeypatch):
    hurry(monkeypatch)
    with closing(Shop(engine, path, clock)) as shop:
        shop.start_pool(workers=1)
        shop.spawn("build")
        shop.settle()
        task_id = shop.spawn("build", "once")
        shop.settle(running=1)
        engine.release_task(task_id, actor="ann")
        clock.advance(31)
        assert shop.problems()[0].kind == "not_taken"


def test_the_failures_of_children_come_before_those_that_they_cause(shop):
    root = shop.spawn("parent", ["parent", "import_strictly"])
    wait_until(lambda: shop.engine.get_task(root).state == "failed")
    assert first_line(shop).startswith("! parse: 2 tasks failed")
    assert shop.engine.get_task(root).failure_reason["message"].count("tries them again") == 1
