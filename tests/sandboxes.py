"""A `Sandbox` whose stores are on the server, if the tests run with one."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from datetime import datetime
from typing import TYPE_CHECKING

from dura import Dura
from dura.testing import Sandbox

if TYPE_CHECKING:
    from postgres.server import LocalServer


class _ServerSandbox(Sandbox):
    def __init__(self, server: LocalServer, stores: ExitStack) -> None:
        super().__init__()
        self._server, self._stores = server, stores

    def _new_address(self, app: Dura) -> str:
        address = self._server.new_address()
        self._stores.enter_context(self._server.empty_store(address))
        return address


@contextmanager
def sandbox_on(server: LocalServer | None, now: datetime | None = None) -> Iterator[Sandbox]:
    with ExitStack() as stores, Sandbox() if server is None else _ServerSandbox(server, stores) as sandbox:
        sandbox.now = now or sandbox.now
        yield sandbox
