"""Restate: one server, and a service under Granian, which the server calls over HTTP/2 with streams in both directions."""

from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager, contextmanager
from pathlib import Path
from typing import Final

import aiohttp
import restate
import uvloop
from granian.constants import HTTPModes, Interfaces
from granian.server.embed.asyncio import Server

from benchmarks.adapters import STEPS, Call, Ports, echo
from benchmarks.listening import LOOPBACK, free_ports, once_ready, running

_SETTINGS: Final = """
listen-mode = "tcp"
bind-ip = "{host}"
advertised-host = "{host}"
bind-port = {node}
default-num-partitions = 1
log-filter = "error"
disable-prometheus = true
admin.bind-port = {admin}
admin.disable-web-ui = true
ingress.bind-port = {ingress}
log-server.rocksdb-disable-wal-fsync = false
"""

_SERVICE: Final = restate.Service("bench")


@_SERVICE.handler()
async def steps(ctx: restate.Context) -> int:
    return sum([await ctx.run_typed(f"step {each}", echo, number=each) for each in range(STEPS)])


class System:
    """See `Calls`."""

    run = staticmethod(uvloop.run)

    def __init__(self, path: str, synchronous: str, workers: int) -> None:
        self._folder = Path(path).parent

    @contextmanager
    def server(self) -> Iterator[tuple[list[int], Ports]]:
        ports = free_ports("node", "admin", "ingress", "service")
        settings = self._folder / "restate.toml"
        settings.write_text(_SETTINGS.format(host=LOOPBACK, **ports))
        command = ["restate-server", "--no-logo", f"--config-file={settings}", f"--base-dir={self._folder}"]
        with running(command, self._folder) as pid:
            yield [pid], ports

    async def work(self, ports: Ports) -> None:
        await Server(
            restate.app([_SERVICE]),
            address=LOOPBACK,
            port=ports["service"],
            interface=Interfaces.ASGINL,
            http=HTTPModes.http2,
            log_enabled=False,
        ).serve()

    @asynccontextmanager
    async def client(self, ports: Ports) -> AsyncIterator[Call]:
        urls = {name: f"http://{LOOPBACK}:{port}" for name, port in ports.items()}
        async with aiohttp.ClientSession(raise_for_status=True) as http:

            async def register() -> None:
                async with http.post(f"{urls['admin']}/deployments", json={"uri": urls["service"]}):
                    pass

            async def call() -> int:
                url = f"{urls['ingress']}/bench/steps"
                async with http.post(url, skip_auto_headers=["Content-Type"]) as reply:
                    return int(await reply.read())

            await once_ready(register, aiohttp.ClientError)
            await once_ready(call, aiohttp.ClientError)
            yield call

    def close(self) -> None:
        """Only the server has the store open."""
