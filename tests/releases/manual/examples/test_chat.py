"""The chat survives `kill -9`, and a client that reconnects ends with exactly the final text."""

import signal
import subprocess
from collections.abc import Iterator
from pathlib import Path
from uuid import uuid4

import pytest

from docs.examples.chat_clients import Page, Servers, serving
from docs.support.pages import BIN
from dura import Dura, DurableEngine
from releases.manual.manuals import manuals
from support.processes.waiting import wait_until
from support.stores.stores import Address

pytestmark = [pytest.mark.sqlite, pytest.mark.slow]

manual = manuals("examples/chat/")

ASKING = ["> refund order 7", "I will ask a colleague to approve that."]
REFUNDED = "Order 7 is refunded. Is there anything else that I can do for you today?"


@pytest.fixture
def servers(examples: Path, path: Address, tmp_path: Path) -> Iterator[Servers]:
    with serving(examples / "chat", path, tmp_path) as started:
        yield started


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

    wait_until(lambda: store.get_task(chat_id).state == "sleeping")
    store.cancel_task(chat_id)
    with page.showing(*whole, end="cancelled"):
        assert "has ended" in servers.call(messages, {"text": "hello?", "key": str(uuid4())}, status=409)
    servers.call("/chats/nothing/events", status=404)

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
