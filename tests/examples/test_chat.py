"""The chat survives `kill -9`, and a client that reconnects ends with exactly the final text."""

from __future__ import annotations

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
from uuid import uuid4

import pytest

from docs.pages import BIN, ROOT
from dura import Dura, DurableEngine
from support.stores import Address
from support.waiting import wait_until

ASKING = ["> refund order 7", "I will ask a colleague to approve that."]
REFUNDED = "Order 7 is refunded. Is there anything else that I can do for you today?"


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


@pytest.fixture
def servers(path: Address, tmp_path: Path) -> Iterator[Servers]:
    output, program = tmp_path / "output", Path(__file__).with_name("chat_servers.py")
    with (
        socket.create_server(("127.0.0.1", 0)) as listener,
        output.open("a") as file,
        subprocess.Popen(
            [sys.executable, "-B", program, path, str(listener.fileno())],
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


@pytest.mark.crash
def test_chat_is_killed_in_an_approval_a_tool_and_an_answer_and_repeats_nothing_that_has_finished(
    path: Address, store: DurableEngine, servers: Servers
) -> None:
    servers.start()
    chat_id = servers.call("/chats", {})
    page, messages = Page(servers, chat_id), f"/chats/{chat_id}/messages"
    request = {"text": "refund order 7", "key": str(uuid4())}
    servers.call(messages, request)
    with page.showing(*ASKING):
        wait_until(lambda: store.open_questions(chat_id))
        servers.stop(signal.SIGKILL)

    servers.start(hang_at=1)
    servers.call(messages, request)  # As if the response had been lost.
    [question] = store.open_questions(chat_id)
    assert question.details == {"order": 7}
    assert servers.printed("tool") == []
    subprocess.run([BIN / "dura", "answer", path, chat_id, "yes"], check=True, capture_output=True)
    wait_until(lambda: servers.printed("hangs"))
    servers.stop(signal.SIGKILL)

    servers.start(hang_at=4)  # The tool pauses once, and the model after each word.
    with page.showing(*ASKING, "Order 7 is "):
        servers.call(messages, {"text": "thanks", "key": str(uuid4())})
        servers.stop(signal.SIGKILL)

    servers.start()
    whole = [*ASKING, REFUNDED, "> thanks", 'I am only a script. Try "refund order 7".']
    late = Page(servers, chat_id)
    with page.showing(*whole), late.showing(*whole):
        assert (page.resets, late.resets) == (1, 0)
        wait_until(lambda: servers.call("/readers") == 2)
    wait_until(lambda: servers.call("/readers") == 0)

    wait_until(lambda: store.get_task(chat_id).state == "sleeping")
    store.cancel_task(chat_id)
    with page.showing(*whole, end="cancelled"):
        assert "has ended" in servers.call(messages, {"text": "hello?", "key": str(uuid4())}, status=409)
    servers.call("/chats/nothing/events", status=404)

    with Page(servers, servers.call("/chats", {})).showing():
        wait_until(lambda: servers.call("/readers") == 1)
        assert servers.stop(signal.SIGINT) == 0

    assert servers.printed("model", "tool", "Traceback", "ERROR") == [
        "model: 'refund order 7'",
        *["tool: refund 7"] * 2,  # The first call of each pair was killed.
        *["model: 'Order 7 is refunded.'"] * 2,
        "model: 'thanks'",
    ]
    assert store.check() == ()


def test_only_the_browser_that_began_a_chat_finds_it(store: DurableEngine, servers: Servers) -> None:
    def assert_hidden(task_id: str) -> None:
        message = {"text": "hello", "key": str(uuid4())}
        assert servers.call(f"/chats/{task_id}/events", status=404) == {"detail": "Not Found"}
        assert servers.call(f"/chats/{task_id}/messages", message, status=404) == {"detail": "Not Found"}

    servers.start()
    chat_id = servers.call("/chats", {})
    with Page(servers, chat_id).showing():
        pass
    other = Dura("unused.db")
    other.use(store)
    payout = other.task(name="payout", queue="payouts")(lambda: None)
    assert_hidden(payout.options(meta=other.info(chat_id).meta).spawn().task_id)
    assert_hidden("nothing")
    servers.cookie = ""
    assert_hidden(chat_id)
    servers.call("/chats", {})  # Another browser, with a cookie and a chat of its own.
    assert_hidden(chat_id)


def test_dura_part_has_at_most_35_lines_of_code_and_nothing_else_calls_dura() -> None:
    before, rest = (ROOT / "examples/chat/chat.py").read_text().split("# --- The dura part begins.\n")
    part, after = rest.split("# --- The dura part ends.\n")
    assert len([line for line in part.splitlines() if line]) <= 35
    assert [name for name in ("ctx.", "handle.", "@app.", "Dura(") if name in before + after] == []
