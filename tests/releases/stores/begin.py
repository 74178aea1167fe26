"""Run by record.py under a release: leaves tasks halfway in a store, prints the world as JSON, and dies."""

import json
import os
import socket
import sys
from collections.abc import Callable
from contextlib import ExitStack
from functools import partial
from importlib.util import find_spec
from typing import Any
from unittest.mock import patch

import dura
from releases.programs import handlers
from releases.stores.world import EARLY_RELEASES, HOUR, World, until


def begin_cases(engine: dura.DurableEngine, world: World, release: str, never_closed: ExitStack) -> None:
    from releases.programs.cases import CASES
    from releases.programs.program import (
        HAS_2_1,
        HAS_2_2,
        HAS_2_7,
        HAS_2_13,
        HAS_3_0,
        HAS_4_0,
        act,
        application,
        work,
    )

    app = application(engine, world, CASES)
    possible = {name: case for name, case in CASES.items() if case.possible_in_3 or not HAS_3_0}

    # These are the paths in the releases, whose code runs here.
    is_rebuilt = find_spec("dura.app.execution") is not None
    if HAS_4_0:
        jobs, maps = "dura.workers.background.periodic_jobs", "dura.app.calls.map_children"
    else:
        jobs, maps = f"dura.workers.{'jobs' if is_rebuilt else 'maintenance.recorder'}", "dura.app.children"

    def spawn(when: str) -> int:
        chosen = {
            name: case
            for name, case in possible.items()
            if case.spawned == when and case.only_under in (None, release)
        }
        for name, case in chosen.items():
            if case.by_name:
                world.ids[name] = engine.spawn_task(name=name, params={"case": name}).task_id
            elif when == "successor":
                keyed = app.tasks[name].options(key=name, new_if_ended=True)
                world.ids[f"before_{name}"] = keyed.spawn(name).task_id
                engine.cancel_task(world.ids[f"before_{name}"])
                world.ids[name] = keyed.spawn(name).task_id
            elif when == "rerun":
                [original] = app.find(name=name)
                app.remove_schedule(name)
                world.ids[name] = engine.rerun_task(original.task_id, actor="ada").task_id
            elif when == "scheduled":
                [task] = app.find(name=name)
                world.ids[name] = task.task_id
                engine.pause_schedule(f"{name}@home", actor="ada", reason="holidays")
            else:
                world.ids[name] = app.tasks[name].spawn(name).task_id
        return len(chosen)

    def crash(count: int) -> None:
        """Each task is claimed by a worker that has no other task, and that is never heard of again."""
        for number in range(count):
            worker = f"crashed-{number}-at-{world.seconds}"
            # A claim on PostgreSQL skips a run while the pool has locked it.
            until(partial(engine.claim_task, worker_id=worker, queue="crashing", timeout_secs=0.25))

    def stop(count: int) -> None:
        """Cancel each task during its step. The pause keeps the workers from the run that would end it."""
        with app.workers(count, queues=["stopped"]):
            until(lambda: len(world.hanging) == count)
            engine.pause_queue("stopped")
            for name in world.hanging:
                engine.cancel_task(world.ids[name])
            world.hanging.clear()
            until(lambda: not engine.task_counts_by_state().get("running"))
        engine.resume_queue("stopped")

    def give_back(count: int) -> None:
        with app.workers(count, queues=["given back"]):
            until(lambda: len(world.hanging) == count)
        world.hanging.clear()

    def is_stored(namespace: str, table: str) -> bool:
        """Since format 19, the table has the rows of the namespace."""
        rows = table if HAS_3_0 else f"state WHERE namespace = '{namespace}'"
        return bool(engine.database.read(lambda store: store.execute(f"SELECT 1 FROM {rows}").fetchall()))

    def hang_between_batches(function: Callable[..., Any], *args: Any, **options: Any) -> Any:
        """Stands in for `partial`, since a hang inside the batch's transaction would lock the store."""
        if getattr(function, "__name__", "") == "continue_group":
            world.hang("map")
        return partial(function, *args, **options)

    if HAS_2_2:
        app.add_schedule("stocktaking", dura.Every(24 * HOUR, overlap="skip"), app.tasks["stocktaking"])
    scheduled = [name for name, case in CASES.items() if case.spawned in ("rerun", "scheduled")]
    for name in scheduled:
        schedule = name if CASES[name].spawned == "rerun" else f"{name}@home"
        app.add_schedule(schedule, dura.Every(24 * HOUR), app.tasks[name], name)
    spawn("first")
    if HAS_2_13:
        in_bulk = [{"name": "erased", "params": {"has_child": each}} for each in (True, False)]
        engine.spawn_many(in_bulk, actor="ada")
    work(app)
    world.seconds += 2
    act(app, world, possible, "early")
    work(app, lambda: "nightly" in world.ledger and ("stocktaking" in world.ledger or not HAS_2_2))
    work(app, lambda: all(name in world.ledger for name in scheduled))
    if HAS_2_7:
        stop(spawn("stopped"))
    if HAS_2_13:
        spawn("scheduled")
        give_back(spawn("given back"))
        engine.pause_queue("paused", actor="ada", reason="repairs")
        engine.limit_queue("paused", 1)
        never_closed.enter_context(patch(f"{jobs}.Recorder.turn", side_effect=OSError("out of order")))

    # The public API cannot stop between the transactions of a map, and their 500 tasks would make the fixture unreadable.
    run_store = "dura.app.running.store" if find_spec("dura.app.running") else "dura.app.run_store"
    next_batch = f"{maps}.partial" if is_rebuilt else f"{run_store}.RunStore.continue_group"
    never_closed.enter_context(patch(f"{maps}.BATCH", 2))
    never_closed.enter_context(
        patch(next_batch, hang_between_batches if is_rebuilt else lambda *_: world.hang("map"))
    )
    killed = spawn("killed")
    never_closed.enter_context(app.workers(killed, queues=["killed"]))
    until(lambda: len(world.hanging) == killed)
    crash(crashing := spawn("crashing"))
    world.seconds += 0.5
    crash(crashing)
    act(app, world, possible, "unseen")
    for when in ("last", "successor", "rerun"):
        spawn(when)
    if HAS_2_13:
        act(app, world, possible, "last")
        until(
            lambda: is_stored("dura.stale", "dura_stale_runs") and is_stored("dura.jobs", "dura_failing_jobs")
        )
    if HAS_2_1:
        app.add_schedule(
            "digest", dura.Every(24 * HOUR), app.tasks["digest"].options(meta={"tenant": "acme"}), "ada"
        )


if __name__ == "__main__":
    socket.gethostname = lambda: "host"
    __file__ = "/srv/released/cases.py"  # A failure stores the script's path if its class is in `__main__`.
    world, stack = World(recording=True), ExitStack()
    address, release = sys.argv[1:]
    engine = dura.DurableEngine(address, clock=world.now)
    if release not in EARLY_RELEASES:
        begin_cases(engine, world, release, stack)
    handlers.begin(engine, world)
    assert engine.check() == ()
    json.dump({"seconds": world.seconds, "ids": world.ids, "ledger": world.ledger}, sys.stdout)
    sys.stdout.flush()
    os._exit(0)
