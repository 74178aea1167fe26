"""Agents with the real client of OpenAI, against a local server that streams, limits and breaks."""

import json
import threading
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any

import pytest
from openai import AsyncOpenAI, DefaultAsyncHttpxClient
from pydantic_ai import Agent
from pydantic_ai.capabilities import ModelFallback
from pydantic_ai.models.openai import OpenAIChatModel
from pydantic_ai.providers.openai import OpenAIProvider

from dura import AsyncContext, Dura, Item
from dura.contrib.pydantic_ai import Durability
from dura.testing import Sandbox
from support.processes.sandboxes import sandbox_on
from support.processes.waiting import wait_until

pytestmark = pytest.mark.sqlite

CUT, LIMITED = "cut", "limited"
CALL = {"tool_calls": [{"index": 0, "id": "c1", "function": {"name": "look", "arguments": "{}"}}]}


class Provider(ThreadingHTTPServer):
    """Gives its replies in turn: `LIMITED`, or a list of words and tool calls, which may end with `CUT`."""

    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), Reply)
        self.replies: list[Any] = []
        self.asked: list[str] = []
        self.before_cut: Any = lambda: None

    def model(self, name: str) -> OpenAIChatModel:
        client = AsyncOpenAI(
            base_url=f"http://127.0.0.1:{self.server_port}/v1",
            api_key="dummy",
            max_retries=0,
            http_client=DefaultAsyncHttpxClient(trust_env=False),
        )
        return OpenAIChatModel(name, provider=OpenAIProvider(openai_client=client))


class Reply(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    server: Provider

    def do_POST(self) -> None:
        model = json.loads(self.rfile.read(int(self.headers["content-length"])))["model"]
        reply = self.server.replies[len(self.server.asked)]
        self.server.asked.append(model)
        self.send_response(429 if reply == LIMITED else 200)
        self.send_header("content-type", "application/json" if reply == LIMITED else "text/event-stream")
        self.send_header("transfer-encoding", "chunked")
        self.send_header("connection", "close")
        if reply == LIMITED:
            self.send_header("retry-after", "120")
        self.end_headers()
        if reply == LIMITED:
            self._chunk('{"error": {"message": "slow down", "code": "rate_limit_exceeded"}}')
        else:
            for part in reply:
                if part == CUT:
                    self.server.before_cut()
                    return
                self._event(model, {"delta": {"content": part} if isinstance(part, str) else part})
            self._event(model, {"delta": {}, "finish_reason": "stop"})
            self._chunk("data: [DONE]\n\n")
        self._chunk("")

    def _event(self, model: str, choice: dict[str, Any]) -> None:
        event = {"id": "r", "object": "chat.completion.chunk", "created": 1, "model": model}
        self._chunk(f"data: {json.dumps(event | {'choices': [{'index': 0, **choice}]})}\n\n")

    def _chunk(self, text: str) -> None:
        self.wfile.write(f"{len(text):x}\r\n{text}\r\n".encode())

    def log_message(self, *_: Any) -> None:
        pass


@pytest.fixture(autouse=True)
def offline(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("PYDANTIC_AI_NO_VERSION_CHECK", "1")


@pytest.fixture
def provider() -> Iterator[Provider]:
    with Provider() as provider:
        thread = threading.Thread(target=provider.serve_forever, args=(0.01,))
        thread.start()
        yield provider
        provider.shutdown()
        thread.join()


@pytest.fixture
def sandbox(server: Any) -> Iterator[Sandbox]:
    with sandbox_on(server) as sandbox:
        yield sandbox


def start(provider: Provider, *capabilities: Any) -> tuple[Any, list[Item[str]]]:
    """Spawn an agent's task. Also returns what a reader has seen before a connection was cut."""
    app, seen = Dura("agents.db"), []
    agent = Agent(
        provider.model("main"), name="a", capabilities=[*capabilities, Durability(stream="default")]
    )
    agent.tool_plain(name="look")(lambda: "found")

    @app.task
    async def talk(ctx: AsyncContext) -> str:
        answer = await agent.run("hi")
        await ctx.sleep("rest", 1)
        return answer.output

    def read() -> None:
        wait_until(lambda: list(handle.stream(follow=False)))
        seen.extend(handle.stream(follow=False))
        app.engine.close()

    handle, provider.before_cut = talk.spawn(), read
    return handle, seen


def text_after(handle: Any, seen: list[Item[str]]) -> str:
    """What a reader shows that continues after these items."""
    assert [item.value for item in seen] == ["Half "]
    for item in handle.stream(after=seen[-1].number):
        seen = [each for each in seen if not item.withdraws(each)] if item.reset else [*seen, item]
    return "".join(item.value for item in seen)


def test_limit_is_waited_for_and_a_cut_answer_is_withdrawn(provider: Provider, sandbox: Sandbox) -> None:
    provider.replies = [[CALL], LIMITED, ["Half ", CUT], ["The ", "whole."]]
    handle, seen = start(provider)
    sandbox.advance(seconds=119)
    assert len(provider.asked) == 2
    sandbox.advance(seconds=10)
    assert handle.result() == text_after(handle, seen) == "The whole."
    assert len(provider.asked) == 4


def test_fallback_takes_over_after_a_limit_and_a_cut(provider: Provider, sandbox: Sandbox) -> None:
    provider.replies = [LIMITED, ["Half ", CUT], ["The ", "whole."]]
    handle, seen = start(provider, ModelFallback(provider.model("second"), provider.model("third")))
    sandbox.advance(seconds=1)
    assert handle.result() == text_after(handle, seen) == "The whole."
    assert provider.asked == ["main", "second", "third"]
