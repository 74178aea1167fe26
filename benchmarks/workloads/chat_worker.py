"""A second process that executes conversations. Each message starts so many, and is answered when they are idle."""

import asyncio
import json
import os
import sys
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any

from benchmarks.adapters import Chat
from benchmarks.memory import resident_bytes
from benchmarks.store import Store


@contextmanager
def with_worker(store: Store) -> Iterator[tuple[Chat, Callable[[int], Any]]]:
    """Gives the system in this process, and a function that starts conversations in the other and returns its answer."""
    store.fill(0)
    with store.open() as system, store.second("chat_worker") as worker:

        def start(conversations: int) -> Any:
            worker.send(conversations)
            answer = worker.receive()
            store.watch.add(answer["durability"])
            return answer

        try:
            yield system, start
        finally:
            worker.kill()


def run(store: Store) -> dict[str, float]:
    async def serve(system: Chat) -> None:
        while line := await asyncio.to_thread(sys.stdin.readline):
            ids = await system.start(json.loads(line))
            store.watch.read_back(mine=False)
            usage = {"threads": threading.active_count(), "memory": resident_bytes(os.getpid())}
            print(json.dumps({"ids": ids, "durability": store.watch.durability(), **usage}), flush=True)

    with store.open() as system, system.serving():
        asyncio.run(serve(system))
    return {}
