"""Listing schedules, and acting on them."""

import pytest

from cli.program.shop import Command
from dura import Dura, DurableEngine
from support.processes.scheduling import scheduled
from support.stores.stores import Address


def test_the_list_has_the_next_time_and_the_latest_task(
    dura: Command, engine: DurableEngine, path: Address
) -> None:
    assert "No schedules" in dura("schedules", path).err
    scheduled(engine)
    task_id = dura("schedule", path, "run", "nightly", "--json").json["task_id"]
    [row] = dura("schedules", path, "--json").json["schedules"]
    assert row["next_at"].startswith("2026-01-01T01:00")
    assert [(task["task_id"], task["state"]) for task in row["recent"]] == [(task_id, "pending")]
    assert row["description"] == "every day at 02:00 (Europe/Berlin)"
    assert row["next_times"][0] == row["next_at"] < row["next_times"][1] < row["next_times"][2]
    listed = dura("schedules", path).out
    assert row["description"] in listed
    assert "0 2 * * * Europe/Berlin" in listed
    assert "schedule nightly is overdue" in dura("status", path).out


def test_added_schedules_are_listed_up_to_a_limit_and_found_by_name(
    dura: Command, engine: DurableEngine, path: Address
) -> None:
    scheduled(engine)
    app = Dura(path)
    app.use(engine)
    digest = app.task(name="digest")(lambda: None)
    for name in ("ann", "bob", "cy"):
        app.add_schedule(name, 60, digest)
    done = dura("schedules", path, "--limit", "2", "--json")
    assert [row["name"] for row in done.json["schedules"]] == ["nightly", "ann", "bob"]
    assert "more than 2 schedules were added" in done.err
    assert [row["name"] for row in dura("schedules", path, "--like", "CY", "--json").json["schedules"]] == [
        "cy"
    ]
    assert dura("schedules", path, "--like", "nobody").code == 1


def test_each_action_is_done_and_audited_once(dura: Command, engine: DurableEngine, path: Address) -> None:
    scheduled(engine)
    for action in ("pause", "resume", "delete"):
        assert [dura("schedule", path, action, "nightly").code for _ in range(2)] == [0, 1]
    assert dura("audit", path).out.count("schedule nightly") == 3


@pytest.mark.parametrize("action", ["pause", "resume", "run", "delete"])
def test_a_wrong_name_is_refused_with_the_right_ones(
    dura: Command, engine: DurableEngine, path: Address, action: str
) -> None:
    scheduled(engine)
    done = dura("schedule", path, action, "nihgtly")
    assert done.code == 1
    assert "Workers have registered: 'nightly'" in done.err


def test_secrets_of_a_schedule_are_hidden(dura: Command, engine: DurableEngine, path: Address) -> None:
    scheduled(engine, params={"password": "hunter2"})
    engine.pause_schedule("nightly", actor="ana", reason="password=hunter2 is wrong")
    done = dura("schedules", path, "--json")
    assert "[hidden]" in done.out
    assert "hunter2" not in done.out
