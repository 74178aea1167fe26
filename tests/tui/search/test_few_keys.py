"""Common questions are answered from the overview at 80x24 with at most four keys, besides typed text."""

import re
from datetime import timedelta

from dura.monitor import Monitor
from dura.records import Want
from support.stores.claims import claim
from tui.support.harness import in_dialog, running, says, table, text, until, view


async def test_an_order_is_found_by_its_parameter(path, engine, clock) -> None:
    wanted = engine.spawn_task(name="ship", params={"order": "ord_4711"}, max_attempts=1).task_id
    engine.fail_run(run_id=claim(engine).run_id, reason={"type": "KeyError", "message": "no street"})
    engine.spawn_task(name="ship", params={"order": "ord_4712", "queues": 2})
    async with running(path, clock) as pilot:
        await pilot.press("colon", *"_4711", "enter")
        await says(pilot, "KeyError: no street")
        assert (view(pilot).id, view(pilot).task_id()) == ("detail", wanted)

        engine.spawn_task(name="bill", params=None, idempotency_key="ord_4711")
        await pilot.press("colon", *"_4711")
        await until(pilot, lambda: re.search("bill.*ship", in_dialog(pilot)))
        await pilot.press("escape", "colon", *"que", "enter")
        assert view(pilot).id == "queues", "a view comes before a task with its name in a parameter"
        await pilot.press("5")
        assert re.search(r"✗ failed +ship ord_4711 .* KeyError: no street", text(pilot))


async def test_the_slowest_finished_tasks_come_first(path, engine, clock) -> None:
    for seconds in (2, 90, 0.667, 11):
        engine.spawn_task(name="sync", params=None)
        clock.advance(100 - seconds)  # The wait for a worker does not count.
        task = claim(engine, timeout_secs=600)
        clock.advance(seconds)
        engine.complete_run(run_id=task.run_id, result=None)
    engine.spawn_task(name="unfinished", params=None)
    async with running(path, clock) as pilot:
        await pilot.press("5", "s", "t")
        await says(pilot, "1 to 4 of 4")
        assert re.findall(r"completed +sync.* took (.+?)  ", text(pilot)) == [
            "1m 30s",
            "11s",
            "2s",
            "667ms",
        ]
        slowest_first = table(pilot).keys
        await pilot.press("S")
        assert table(pilot).keys == slowest_first[::-1]
        everything = view(pilot).matching().reads(Want(), None)
    with Monitor(path, clock=clock) as reader:
        acted_on = {task.task_id for task in reader.snapshot(everything).tasks.tasks}
    assert acted_on == set(slowest_first)


async def test_a_queue_is_empty_only_without_unfinished_tasks(path, engine, clock) -> None:
    engine.spawn_task(name="print", params=None, queue="labels")
    claim(engine)
    engine.spawn_task(name="remind", params=None, queue="later", available_after=timedelta(hours=1))
    engine.cancel_task(engine.spawn_task(name="remind", params=None, queue="over").task_id)
    async with running(path, clock) as pilot:
        await pilot.press("2")
        await says(pilot, "RUNNING", "SLEEPING")
        assert re.search(r"labels.* busy +1 +· .*\n later.* none due +· .*\n over.* empty", text(pilot))
