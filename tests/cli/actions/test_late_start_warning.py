"""A spawn by name warns of a delay that reaches the deadline which a pool has registered."""

from contextlib import closing
from datetime import timedelta

import pytest

from cli.program.shop import Command
from dura import Dura, DurableEngine
from support.stores.stores import Address

WARNING = "remind has a delay of 1d, but its deadline of 10m counts from the spawn"


@pytest.fixture
def task_id(path: Address) -> str:
    """The id of a completed task, whose pool has registered a deadline of ten minutes."""
    app = Dura(path)

    @app.task(deadline="10m")
    def remind() -> None:
        pass

    with closing(app.engine), app.workers():
        handle = remind.spawn()
        handle.result(30)
    return handle.task_id


def test_the_commands_warn_and_spawn(dura: Command, path: Address, task_id: str) -> None:
    for command in (("spawn", path, "remind"), ("rerun", path, task_id)):
        assert "warning" not in dura(*command, "--delay", "9m").err
        late = (*command, "--delay", "1d", "--key", command[0])
        done = dura(*late)
        assert (done.code, done.err.count(f"warning: {WARNING}")) == (0, 1)
        assert "warning" not in dura(*late).err


@pytest.mark.parametrize("call", ["spawn_task", "spawn_many", "rerun_task"])
def test_the_engine_warns_once(
    path: Address, task_id: str, caplog: pytest.LogCaptureFixture, call: str
) -> None:
    with closing(DurableEngine(path)) as engine:
        engine.spawn_task(name="unknown", params={}, available_after=timedelta(days=1))
        for delay in (timedelta(minutes=9), timedelta(days=1), timedelta(days=2)):
            if call == "spawn_task":
                engine.spawn_task(name="remind", params={}, available_after=delay)
            elif call == "spawn_many":
                engine.spawn_many([{"name": "remind", "params": {}, "available_after": delay}] * 2)
            else:
                engine.rerun_task(task_id, available_after=delay)
    [warning] = caplog.messages
    assert warning.startswith(WARNING)


@pytest.mark.parametrize("stored", ["{", "[]", '{"remind": 1}', '{"remind": {"deadline": "soon"}}'])
def test_a_damaged_registration_does_not_fail_a_spawn(path: Address, task_id: str, stored: str) -> None:
    with closing(DurableEngine(path)) as engine:
        engine.database.write(lambda tx: tx.execute("UPDATE dura_pools SET definitions = ?", (stored,)))
        assert engine.spawn_task(name="remind", params={}, available_after=timedelta(days=1)).created
