"""After the upgrade, `Monitor` shows all that 2.13.0 has shown of the same store. The release's code comes from git."""

import json
import os
import subprocess
import sys
from pathlib import Path

import pytest

import dura
from dura import DurableEngine
from releases.stores import history
from releases.stores.dumps import restore
from releases.stores.stored_schemas import store_of
from releases.stores.world import World
from support.stores.stores import plain

pytestmark = pytest.mark.slow

STORED_JSON = {"value", "failure_reason", "meta"}
"""The migration may add keys to these texts."""

CHANGED = {"file", "read_seconds", "ready", "per_minute", "overlap", "other_arguments"}
"""The finished cancellation makes more tasks ready, and 2.13.0 added up rates of different periods.

The changelog has upgrade steps for the last two.
"""

DROPPED = {"steps_vary"}
"""This internal field served only a guess of a task's number of steps."""

FILLED_MORE_OFTEN = {"attempt", "error", "asks"}
"""These internal fields now describe the wait of every sleeping task in every list. No JSON has them."""

GUESSES = {"spawn", "map", "started_again", "child_not_undone", "may_have_happened"}


def shown_by(source, address, world):
    command = [sys.executable, "-P", Path(__file__).with_name("shown.py"), str(address), str(world.seconds)]
    return json.loads(subprocess.check_output(command, env={**os.environ, "PYTHONPATH": str(source)}))


def is_meant_to_change(record):
    """The upgrade finishes a cancellation, drops the reports of guesses, and moves marks out of the checkpoints."""
    if not isinstance(record, dict):
        return False
    task = record.get("task") if isinstance(record.get("task"), dict) else record
    return (
        "half_cancelled_family" in str(task.get("params"))
        or (record.get("kind") in GUESSES and "unused" in record)
        or str(record.get("name")).startswith("begins irreversible step: ")
    )


def is_filled_in(key, before, activity):
    """An activity may gain a value, and its error may become the reason for which its step is retried."""
    retry = activity["retry"]
    is_reason = key == "error" and retry is not None and activity["error"] == retry["reason"]
    return key in FILLED_MORE_OFTEN and (before is None or is_reason)


def losses(old, new, place):
    if isinstance(old, dict) and isinstance(new, dict):
        for key in old.keys() - CHANGED - DROPPED:
            before, after = old[key], new.get(key, "missing")
            if place.endswith(".activity") and is_filled_in(key, before, new):
                continue
            if key in STORED_JSON and before != after and str(before)[0] == str(after)[0] == "{":
                before, after = json.loads(before), json.loads(after)
            if not is_meant_to_change(before):
                yield from losses(before, after, f"{place}.{key}")
    elif isinstance(old, list) and isinstance(new, list):
        old, new = ([each for each in found if not is_meant_to_change(each)] for found in (old, new))
        if len(old) != len(new):
            yield f"{place} had {len(old)} entries, and has {len(new)}"
        else:
            for before, after in zip(old, new, strict=True):
                yield from losses(before, after, f"{place}[]")
    elif new not in (old, f"{old}…"):  # A message that was cut now says so.
        yield f"{place} was {old!r}, and is {new!r}"


def test_no_task_event_state_key_schedule_or_audit_entry_loses_a_field(path, server, tmp_path):
    if problem := history.missing("2.13.0"):
        pytest.skip(problem)
    history.extract("2.13.0", tmp_path, "src")
    store = store_of("2.13.0", server)
    restore(store, path)
    with plain(path) as rows:  # With a context, the upgrade does not fail these tasks.
        rows.execute("UPDATE tasks SET undoes = 1 WHERE task_name LIKE '%waiting_without_a_context'")
    world = World.load(store)
    old = shown_by(tmp_path / "src", path, world)
    DurableEngine(path, clock=world.now).close()
    new = shown_by(Path(dura.__file__).parents[1], path, world)

    assert len(old["task"]) > 500
    assert all(old[part] for part in ("events", "state", "schedules", "audit", "paused", "expectations"))
    assert list(losses(old, new, "")) == []
