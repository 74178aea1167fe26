"""How long an empty request to FastAPI under uvicorn takes while `aworkers` shares its event loop."""

import asyncio
import math
import random
import socket
import statistics
import time
from collections import Counter, defaultdict
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, nullcontext
from typing import Final

import uvicorn
from fastapi import FastAPI

from benchmarks.store import SecondProcess, Store
from dura import Dura

_SITUATIONS: Final = ("alone", "idle", "waiting", "empty")
"""No workers, workers without tasks, and a backlog of tasks that wait or of empty ones."""

_WAIT_SECONDS: Final = 0.02


def run(store: Store, *, seconds: float, turns: int, tasks: int, may_run_out: bool) -> dict[str, float]:
    """The situations take turns in one server, and share `seconds` equally."""
    spare = store.beside("idle")
    spare.fill(0)
    store.fill(tasks)
    api = FastAPI()
    api.get("/")(_nothing)
    config = uvicorn.Config(api, log_config=None, access_log=False)
    times: dict[str, list[float]] = defaultdict(list)
    rates: dict[str, list[float]] = defaultdict(list)
    done: Counter[str] = Counter()
    situation, waits = "", random.Random(0)

    async def plain(params: int) -> None:
        if situation == "waiting":
            await asyncio.sleep(_WAIT_SECONDS * waits.uniform(0.5, 1.5))
        done[situation] += 1

    async def measure(idle: Dura, busy: Dura, client: SecondProcess) -> None:
        nonlocal situation
        async with _serving(config) as port:
            for turn in range(turns):
                first = turn % len(_SITUATIONS)
                for situation in _SITUATIONS[first:] + _SITUATIONS[:first]:
                    app = idle if situation == "idle" else busy
                    async with nullcontext() if situation == "alone" else app.aworkers():
                        client.send([port, seconds / turns / len(_SITUATIONS)])
                        await asyncio.to_thread(client.receive)
                        before, began = done[situation], time.perf_counter()
                        times[situation] += await asyncio.to_thread(client.receive)
                        rates[situation].append((done[situation] - before) / (time.perf_counter() - began))

    with spare.open() as idle, store.open() as busy, store.second("requester") as client:
        idle.app.task(plain)
        busy.app.task(plain)
        with asyncio.Runner(loop_factory=config.get_loop_factory()) as runner:
            runner.run(measure(idle.app, busy.app, client))
        # The pool has closed all connections. This opens the one that writes, so that its durability can be read back.
        busy.engine.database.write(lambda tx: None)
    if done.total() >= tasks and not may_run_out:
        raise RuntimeError("the pool ran out of tasks: fill the store with more")
    metrics = {f"{name} rate": statistics.mean(rates[name]) for name in ("waiting", "empty")}
    for name, each in times.items():
        metrics[name] = statistics.median(each)
        metrics[f"{name} p99"] = sorted(each)[math.ceil(0.99 * len(each)) - 1]
    return metrics


async def _nothing() -> None:
    return None


@asynccontextmanager
async def _serving(config: uvicorn.Config) -> AsyncIterator[int]:
    """Run uvicorn on this loop, and give its port."""
    server = uvicorn.Server(config)
    # Without the protocol's number, asyncio would not set TCP_NODELAY.
    with socket.socket(proto=socket.IPPROTO_TCP) as listener:
        listener.bind(("127.0.0.1", 0))
        listener.listen()
        serving = asyncio.create_task(server.serve([listener]))
        try:
            yield listener.getsockname()[1]
        finally:
            server.should_exit = True
            await serving
