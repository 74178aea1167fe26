"""Pydantic AI's own suite for durable engines, on real workers."""

from collections.abc import Iterator
from contextlib import suppress
from typing import Any

import pytest
from pydantic_ai import Agent
from pydantic_ai.durable_exec import conformance

from dura import AsyncContext, Dura, GiveUp, Monitor, TaskFailed
from dura.contrib.pydantic_ai import Durability
from dura.records import Want

pytestmark = pytest.mark.slow


class Engine:
    """Each task ends as failed, so that it can be requeued from any step."""

    name = "dura"
    durability = Durability
    agent: Agent[Any, Any]
    output: Any

    def __init__(self, app: Dura) -> None:
        @app.task
        async def talk(ctx: AsyncContext, prompt: str) -> None:
            try:
                self.output = (await self.agent.run(prompt)).output
            except Exception as error:  # noqa: BLE001 - the suite judges it
                self.output = error
            raise GiveUp("kept for a requeue")

        self.app, self.task = app, talk

    async def run(self, agent: Agent[Any, Any], prompt: str) -> conformance.EngineRun:
        self.agent = agent
        return await self._ended(self.task.spawn(prompt).task_id)

    async def recover(self, run: conformance.EngineRun, *, after: int | None = None) -> conformance.EngineRun:
        self.app.engine.requeue_task(run.id, from_step=None if after is None else run.units[after])
        return await self._ended(run.id)

    async def _ended(self, task_id: str) -> conformance.EngineRun:
        with suppress(TaskFailed):
            await self.task.handle(task_id).aresult(timeout=60)
        with Monitor(self.app.path) as monitor:
            task = monitor.snapshot(Want(task_id=task_id)).task
        assert task is not None
        return conformance.EngineRun(task_id, self.output, [step.name for step in task.checkpoints])


class TestConformance(conformance.DurableEngineSuite):
    @pytest.fixture
    def anyio_backend(self) -> str:
        return "asyncio"

    @pytest.fixture
    def engine(self, tmp_path: Any, monkeypatch: pytest.MonkeyPatch) -> Iterator[Engine]:
        monkeypatch.setenv("PYDANTIC_AI_NO_VERSION_CHECK", "1")
        engine = Engine(Dura(tmp_path / "agents.db"))
        with engine.app.workers(1):
            yield engine
        engine.app.engine.close()
