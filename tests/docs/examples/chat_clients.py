"""Starts and stops the server of `examples/chat`, and reads its events as a browser does."""

import json
import os
import signal
import socket
import subprocess
import sys
from collections.abc import Iterator
from contextlib import closing, contextmanager, suppress
from http.client import HTTPConnection, HTTPResponse
from itertools import groupby
from pathlib import Path
from time import monotonic
from typing import Any

from support.processes.waiting import wait_until
from support.stores.stores import Address


class Servers:
    """The example's server, one process after the other, on the same port."""

    def __init__(self, starter: subprocess.Popen[bytes], port: int, output: Path) -> None:
        self._starter, self._port, self._output = starter, port, output
        self.cookie = ""

    def printed(self, *beginnings: str) -> list[str]:
        return [line for line in self._output.read_text().split("\n")[:-1] if line.startswith(beginnings)]

    def start(self, *, hang_at: int = 0) -> None:
        before = self.printed("started")
        os.write(self._starter.stdin.fileno(), b"%d\n" % hang_at)
        wait_until(lambda: self.printed("started") != before)

    def stop(self, how: signal.Signals) -> int:
        """Send the server a signal. Returns its exit code."""
        before = self.printed("ended")
        os.kill(int(self.printed("started")[-1].split()[1]), how)
        wait_until(lambda: self.printed("ended") != before)
        return int(self.printed("ended")[-1].split()[1])

    @contextmanager
    def open(self, url: str, body: object = None, **headers: str) -> Iterator[HTTPResponse]:
        with closing(HTTPConnection("127.0.0.1", self._port, timeout=60)) as connection:
            method, data = ("GET", None) if body is None else ("POST", json.dumps(body))
            connection.request(
                method, url, data, {"Content-Type": "application/json", "Cookie": self.cookie, **headers}
            )
            with connection.getresponse() as response:
                self.cookie = response.getheader("Set-Cookie", self.cookie).partition(";")[0]
                yield response

    def call(self, url: str, body: object = None, *, status: int = 200) -> Any:
        with self.open(url, body) as response:
            assert response.status == status
            return json.load(response)


class Page:
    """Does what `index.html` and its EventSource do."""

    def __init__(self, servers: Servers, chat_id: str) -> None:
        self._servers, self._url = servers, f"/chats/{chat_id}/events"
        self._items: list[dict[str, Any]] = []
        self._last_id, self.resets, self.end = "0", 0, None

    def bubbles(self) -> list[str]:
        return [
            "".join(item["value"] if step else f"> {item['value']['user']}" for item in items)
            for step, items in groupby(self._items, lambda item: item["step"])
        ]

    @contextmanager
    def showing(self, *bubbles: str, end: str | None = None) -> Iterator[None]:
        """Connect, and read until the page shows this. It stays connected during the block."""
        with self._servers.open(self._url, **{"Last-Event-ID": self._last_id}) as response:
            fields: dict[str, str] = {}
            deadline = monotonic() + 60
            while (self.bubbles(), self.end) != (list(bubbles), end):
                line = response.readline().decode().replace("\r\n", "\n")
                assert line, self.bubbles()
                assert monotonic() < deadline, self.bubbles()  # The server's pings prevent a timeout.
                name, _, value = line.rstrip("\n").partition(": ")
                fields[name] = value
                if line == "\n" and "data" in fields:
                    self._take(fields)
                    fields = {}
            yield

    def _take(self, event: dict[str, str]) -> None:
        item = json.loads(event["data"])
        self._last_id = event.get("id", self._last_id)
        if event.get("event") == "end":
            self.end = item
        elif item["since"] is None:
            self._items.append(item)
        else:
            self.resets += 1
            self._items = [
                each for each in self._items if each["step"] != item["step"] or each["number"] < item["since"]
            ]


@contextmanager
def serving(example: Path, path: Address, folder: Path) -> Iterator[Servers]:
    output, program = folder / "output", Path(__file__).with_name("chat_servers.py")
    with (
        socket.create_server(("127.0.0.1", 0)) as listener,
        output.open("a") as file,
        subprocess.Popen(
            [sys.executable, "-B", program, example, path, str(listener.fileno())],
            env={**os.environ, "CHAT_MODEL": "", "PYTHONUNBUFFERED": "", "PYDANTIC_AI_NO_VERSION_CHECK": "1"},
            stdin=subprocess.PIPE,
            stdout=file,
            stderr=file,
            pass_fds=[listener.fileno()],
            start_new_session=True,
        ) as starter,
    ):
        try:
            yield Servers(starter, listener.getsockname()[1], output)
        finally:
            with suppress(ProcessLookupError):
                os.killpg(starter.pid, signal.SIGKILL)
            sys.stdout.write(output.read_text())  # pytest shows it after a failure.
