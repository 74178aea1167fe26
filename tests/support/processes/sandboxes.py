"""A `Sandbox` whose stores are ready made: files, or on the server if the tests run with one."""

from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from datetime import datetime
from functools import cache
from pathlib import Path
from tempfile import TemporaryDirectory

from dura import Dura, DurableEngine
from dura.testing import Sandbox
from support.postgres.server import LocalServer


class _ServerSandbox(Sandbox):
    def __init__(self, server: LocalServer, stores: ExitStack) -> None:
        super().__init__()
        self._server, self._stores = server, stores

    def _new_address(self, app: Dura) -> str:
        address = self._server.spare_address()
        self._stores.enter_context(self._server.empty_store(address))
        return address


class _FileSandbox(Sandbox):
    def _new_address(self, app: Dura) -> str:
        address = super()._new_address(app)
        Path(address).write_bytes(_empty_store())
        return address


@cache
def _empty_store() -> bytes:
    """Copying a store is quicker than making one."""
    with TemporaryDirectory() as folder:
        DurableEngine(path := Path(folder, "store.db")).close()
        return path.read_bytes()


@contextmanager
def sandbox_on(server: LocalServer | None, now: datetime | None = None) -> Iterator[Sandbox]:
    with (
        ExitStack() as stores,
        _FileSandbox() if server is None else _ServerSandbox(server, stores) as sandbox,
    ):
        sandbox.now = now or sandbox.now
        yield sandbox
