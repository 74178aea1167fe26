"""A step that may only be slow is not called hung, and no advice makes it start over."""

import pytest

from dura import Context
from dura.monitor.format.cells import plain
from dura.monitor.problems.collect import problems, with_verdict
from dura.monitor.task.explain import task_advice
from dura.records import Want
from dura.store.claims.settle import give_back
from monitor.lists import running_shop
from support.processes.waiting import wait_until
from support.stores.claims import claim
from support.stores.pools import seen
from support.stores.stores import rows

shop = running_shop.shop


def found(engine, clock):
    return problems(seen(engine, with_verdict(Want())), clock())


def advises_a_restart(engine, problem):
    page = task_advice(seen(engine, Want(task_id=problem.task_id)).task, "shop.db")
    assert page == problem.advice
    assert problem.actions == (("release",) if "restart" in page else ())
    return "restart" in page


def start(engine):
    engine.spawn_task(name="load", params=None)
    return claim(engine, timeout_secs=86_400)


def test_a_first_step_is_a_notice_and_after_an_hour_a_warning(shop):
    shop.spawn("parent", ["build", "once"])
    shop.settle(running=1)
    shop.let_time_pass(290)
    assert shop.problems() == []
    for seconds, lasted, severity in ((1210, "25m", "notice"), (2100, "1h", "warning")):
        shop.let_time_pass(seconds)
        [problem] = shop.problems()
        assert (problem.kind, problem.severity) == ("hung", severity)
        assert plain(problem.text).startswith(f"build has run for {lasted} without progress at incidents.py")
        assert not advises_a_restart(shop.engine, problem)


@pytest.mark.parametrize("interruption", ["release", "stop"])
def test_a_restart_is_advised_only_once(engine, clock, interruption):
    run = start(engine)
    engine.complete_run(run_id=run.run_id, claim_token=run.claim_token)
    run = start(engine)
    clock.advance(600)
    [problem] = found(engine, clock)
    assert advises_a_restart(engine, problem)
    if interruption == "release":
        engine.release_task(run.task_id, actor="ann")
    else:
        engine.database.write(lambda tx: give_back(tx, run.run_id, run.claim_token))
    run = claim(engine, timeout_secs=86_400)
    activity = (
        f'{{"claim": {run.claim_token}, "steps": [{{"name": "", "since": "{engine.database.now()}"}}]}}'
    )
    engine.database.write(
        lambda tx: (
            tx.execute("UPDATE runs SET activity = ? WHERE run_id = ?", (activity, run.run_id)).rowcount
        )
    )
    clock.advance(600)
    [problem] = found(engine, clock)
    assert (problem.kind, problem.severity) == ("hung", "warning")
    assert not advises_a_restart(engine, problem)


def test_no_restart_is_advised_for_a_task_that_keeps_finishing_slow_steps(shop):
    def page(size):
        if size:
            shop.clock.advance(size)

    def last(size):
        if size:
            shop.hanging.append("last")
            shop.unstuck.wait(120)

    @shop.app.task(name="pages")
    def pages(ctx: Context, size: int) -> None:
        ctx.step("first", page, size)
        ctx.step("last", last, size)

    shop.pools.close()
    shop.start_pool()
    pages.spawn(0).result()
    task_id = pages.spawn(120).task_id
    shop.settle(running=1)
    wait_until(lambda: rows(shop.path, "SELECT 1 FROM checkpoints WHERE task_id = ?", task_id))
    shop.clock.advance(120)
    wait_until(lambda: (step := shop.why(task_id)[-1].step) and step.step_name == "last")
    [problem] = [each for each in shop.problems() if each.kind == "hung"]
    assert not advises_a_restart(shop.engine, problem)
