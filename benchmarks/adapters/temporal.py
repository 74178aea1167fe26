"""Temporal's development server on a SQLite file. The steps are local activities, in a workflow without the sandbox."""

import uuid
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager, contextmanager
from datetime import timedelta
from pathlib import Path
from typing import Final

import uvloop
from temporalio import activity, workflow
from temporalio.client import Client
from temporalio.runtime import Runtime, TelemetryConfig
from temporalio.worker import Worker

from benchmarks.adapters import STEPS, Call, Ports, echo
from benchmarks.listening import LOOPBACK, free_ports, once_ready, running

_QUEUE: Final = "bench"
_ECHO: Final = activity.defn(echo)
_TIMEOUT: Final = timedelta(seconds=60)
"""So long that a busy machine causes no retries."""


@workflow.defn(sandboxed=False)
class Steps:
    @workflow.run
    async def run(self) -> int:
        step = workflow.execute_local_activity
        return sum([await step(_ECHO, each, start_to_close_timeout=_TIMEOUT) for each in range(STEPS)])


class System:
    """See `Calls`."""

    run = staticmethod(uvloop.run)

    def __init__(self, path: str, synchronous: str, workers: int) -> None:
        self._path, self._synchronous = Path(path), synchronous

    @contextmanager
    def server(self) -> Iterator[tuple[list[int], Ports]]:
        ports = free_ports("frontend")
        options = [
            "--headless",
            "--log-level=error",
            f"--ip={LOOPBACK}",
            f"--port={ports['frontend']}",
            f"--db-filename={self._path}",
            "--sqlite-pragma=journal_mode=WAL",
            f"--sqlite-pragma=synchronous={self._synchronous}",
            "--dynamic-config-value=matching.numTaskqueueReadPartitions=1",
            "--dynamic-config-value=matching.numTaskqueueWritePartitions=1",
            # By default it looks for new work at most 20 times a second.
            "--dynamic-config-value=history.transferProcessorMaxPollRPS=1000",
        ]
        with running(["temporal", "server", "start-dev", *options], self._path.parent) as pid:
            yield [pid], ports

    async def work(self, ports: Ports) -> None:
        await Worker(await _connect(ports), task_queue=_QUEUE, workflows=[Steps], activities=[_ECHO]).run()

    @asynccontextmanager
    async def client(self, ports: Ports) -> AsyncIterator[Call]:
        client = await _connect(ports)
        yield lambda: client.execute_workflow(
            Steps.run, id=uuid.uuid4().hex, task_queue=_QUEUE, task_timeout=_TIMEOUT
        )

    def close(self) -> None:
        """Only the server has the store open."""


async def _connect(ports: Ports) -> Client:
    runtime = Runtime(telemetry=TelemetryConfig(logging=None))  # It would log to stdout, among the answers.
    address = f"{LOOPBACK}:{ports['frontend']}"
    return await once_ready(lambda: Client.connect(address, runtime=runtime), RuntimeError)
