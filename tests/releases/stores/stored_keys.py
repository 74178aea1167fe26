"""The keys of the JSON that dura writes into a store, which belong to its format as much as its columns do.

The keys are collected from a store on which today's code runs the ordinary tasks of cases.py, one after
another. So the result depends neither on timing nor on how the source builds its records.
"""

import json
import re
import sqlite3
import threading
from collections import defaultdict
from collections.abc import Iterator
from contextlib import closing
from functools import partial
from pathlib import Path
from typing import Any

from dura import Dura, DurableEngine, Every, Limit, process_task
from dura.db.tables.schema_version import VERSION
from releases.programs import handlers
from releases.programs.cases import CASES
from releases.programs.program import act, application
from releases.stores.world import FIXTURES, HOUR, World, until

_FILE = FIXTURES / "stored-keys.json"

_VALUES = re.compile(
    r"""tasks\.(params|defaults|first_params|completed_payload|meta) | runs\.result | events\.payload
    | dura_(messages|items)\.value | dura_discrepancies\.unused | state\.value\ shop
    | checkpoints\.(unused_)?params\ \w+ | checkpoints\.state\ (None|message|result\.value)
    | .*[._](form|details|attributes|answer|params|meta)""",
    re.VERBOSE,
)
"""The places that hold the application's own values, or their JSON Schemas."""

_TIMED = ("dura_health.value", "dura_failing_jobs.error")
"""Whether a pool writes these depends on how long it runs."""

_BY_NAME = re.compile(
    r".*\.(sleeps|earlier_calls|handled|open|outlines|definitions|fingerprints|code)|dura_pools\.tasks"
)
"""The objects whose keys are the names of tasks, steps, attributes or versions of Python."""

_KINDS = {"checkpoints": "kind", "state": "namespace"}
"""By table, the column that says what kind of record a row has."""


def recorded() -> dict[str, Any] | None:
    """The `format` and the paths of its `keys` by place, or None if the file has been deleted."""
    return json.loads(_FILE.read_text("utf-8")) if _FILE.exists() else None


def present(folder: Path) -> dict[str, Any]:
    """The same for today's code."""
    found: dict[str, set[str]] = defaultdict(set)
    for _ in _stages(folder / "store.db"):
        for place, value in _stored_json(folder / "store.db"):
            found[place].update(path.removeprefix(place) for path in _paths(value, place))
    return {"format": VERSION, "keys": {place: sorted(paths) for place, paths in found.items() if paths}}


def require_new_format(before: dict[str, Any] | None, now: dict[str, Any]) -> None:
    """Exit if the keys have changed although the format has not."""
    if before is None or before["format"] != now["format"]:
        return
    old, new = (
        {place + key for place, keys in each["keys"].items() for key in keys} for each in (before, now)
    )
    if changes := [*(f"+{key}" for key in sorted(new - old)), *(f"-{key}" for key in sorted(old - new))]:
        raise SystemExit(
            f"The stored JSON has changed, but the format is still {now['format']}: {', '.join(changes)}. "
            "Add a migration, and run `make schema`. Only if this format has not landed yet, delete "
            f"tests/fixtures/{_FILE.name} and run `make schema`."
        )


def _stages(path: Path) -> Iterator[None]:
    """Work on a new store, and yield whenever it is at rest."""
    world = World(recording=True)
    # Tasks that are added to cases.py later must not change the keys.
    known = World.load("store-2.13.0").ids
    defined = {name: case for name, case in CASES.items() if name in known and not case.is_async}
    cases = {name: case for name, case in defined.items() if case.spawned == "first" and "fork" not in name}
    del cases["once_in_a_replaced_task"]  # Only release 2 asked about such a step after the requeue.
    with closing(DurableEngine(path, clock=world.now, synchronous="NORMAL")) as engine:
        app = application(engine, world, defined)
        app.add_schedule("digest", Every(24 * HOUR), app.tasks["digest"], "ada")
        yield from _stages_of_a_pool(app, path)
        engine.run_schedule("digest", actor="ada")
        engine.pause_schedule("digest", actor="ada")
        engine.pause_queue("paused", actor="ada")
        engine.spawn_many([{"name": "erased", "params": {"has_child": False}}] * 2, actor="ada")
        handlers.begin(engine, world)
        world.ids |= {name: app.tasks[name].spawn(name).task_id for name in cases}
        for seconds, event in ((-1, "start"), (1, "early"), (2, "unseen"), (300, "go"), (2 * HOUR, "end")):
            world.seconds = seconds
            if event == "go":
                world.recording = False
                app = application(engine, world, cases)
            act(app, world, cases, event)
            yield
            by_name = app.handlers()
            while task := engine.claim_task(worker_id="worker", queue="default"):
                process_task(engine, handlers=by_name, task=task)
            yield


def _stages_of_a_pool(app: Dura, path: Path) -> Iterator[None]:
    """Let a pool store its application's rules, and its reports about a task that hangs."""
    released = threading.Event()

    def has(query: str) -> bool:
        with closing(sqlite3.connect(path)) as store:
            return bool(store.execute(f"SELECT 1 FROM {query}").fetchall())

    @app.task(queue="hanging", limit=Limit("hanging", 1))
    def hanging() -> None:
        released.wait(HOUR)

    with app.workers(1, queues=["hanging"]):
        try:
            handle = hanging.spawn()
            for rule in ("notices", "retention", "expectation"):
                until(partial(has, f"dura_definitions WHERE {rule} IS NOT NULL"))
            until(lambda: has("dura_schedules WHERE added = 0"))
            until(lambda: handle.status() == "running" and has("dura_pools"))
            app.engine.request_stack(handle.task_id)
            until(lambda: has("runs WHERE activity LIKE '%stack_at%'"))
            yield
            handle.cancel()
            until(lambda: has("dura_stale_runs"))
            yield
        finally:
            released.set()
        until(lambda: has("dura_stale_runs WHERE left_run IS NOT NULL"))


def _stored_json(path: Path) -> Iterator[tuple[str, Any]]:
    """Each JSON object or list in the store, with the name of its place."""
    with closing(sqlite3.connect(path)) as store:
        store.row_factory = sqlite3.Row
        for (table,) in store.execute("SELECT name FROM sqlite_master WHERE type = 'table'").fetchall():
            for row in map(dict, store.execute(f"SELECT * FROM {table}")):
                kind = f" {row[_KINDS[table]]}" if table in _KINDS else ""
                for column, text in row.items():
                    if isinstance(text, str) and text.startswith(("{", "[")):
                        yield f"{table}.{column}{kind}", json.loads(text)


def _paths(value: Any, path: str) -> Iterator[str]:
    if _VALUES.fullmatch(path) or path in _TIMED:
        return
    if isinstance(value, list):
        for item in value:
            yield from _paths(item, f"{path}[]")
    elif isinstance(value, dict):
        for key, item in value.items():
            inner = f"{path}.*" if _BY_NAME.fullmatch(path) else f"{path}.{key}"
            yield inner
            yield from _paths(item, inner)
