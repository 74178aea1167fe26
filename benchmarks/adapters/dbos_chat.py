"""Conversations on DBOS, with its defaults, except that its client listens for notifications on PostgreSQL.

The workflows are async, so that they need no thread each, and are started directly, which is faster than a queue.
"""

import asyncio
from collections.abc import AsyncIterator, Iterator
from contextlib import contextmanager
from functools import cached_property, partial
from typing import Any, ClassVar

import benchmarks.adapters.dbos  # noqa: F401 - it may replace SQLite
from benchmarks.turn import PATIENCE_SECONDS, stream_reply

# isort: split
from dbos import DBOS, DBOSClient  # type: ignore[import-not-found]

_STREAM = "reply"
_begun = asyncio.Semaphore(0)


@DBOS.step()  # type: ignore[untyped-decorator]
async def _reply(tokens: int, not_before: float) -> str:
    return await stream_reply(tokens, not_before, partial(DBOS.write_stream_async, _STREAM))


@DBOS.workflow()  # type: ignore[untyped-decorator]
async def _chat() -> None:
    _begun.release()
    while message := await DBOS.recv_async(timeout_seconds=PATIENCE_SECONDS):
        await _reply(*message)


class System:
    """See `Chat`."""

    fastest: ClassVar[str] = "OFF"

    def __init__(self, path: str, synchronous: str, workers: int) -> None:
        self._on_server = path.startswith("postgresql:")
        self._url = path if self._on_server else f"sqlite:///{path}"
        self.poll_seconds = 0.0 if self._on_server else 1.0

    @contextmanager
    def serving(self) -> Iterator[None]:
        config = {"name": "bench", "system_database_url": self._url, "application_version": "1"}
        polling = {} if self._on_server else {"notification_listener_polling_interval_sec": self.poll_seconds}
        DBOS(config={**config, **polling, "log_level": "ERROR"})
        DBOS.launch()
        yield

    async def start(self, conversations: int) -> list[str]:
        started = []
        for _ in range(conversations):
            started.append((await DBOS.start_workflow_async(_chat)).workflow_id)
            await _begun.acquire()
        return started

    async def until_idle(self) -> None:
        """A workflow that waits stays in memory, so there is nothing to wait for."""

    @cached_property
    def _client(self) -> Any:
        return DBOSClient(system_database_url=self._url, use_listen_notify=self._on_server)

    def send(self, conversation: str, tokens: int, not_before: float = 0.0) -> None:
        self._client.send(conversation, [tokens, not_before])

    async def read(self, conversation: str) -> AsyncIterator[float]:
        pause = self.poll_seconds or None
        async for token in self._client.read_stream_async(conversation, _STREAM, polling_interval_sec=pause):
            yield token

    def close(self) -> None:
        """The process ends anyway."""
