"""A task's conversation in the monitor, and the key that sends a message."""

import io

import pytest
from rich.console import Console

from dura.monitor import Monitor
from dura.redaction.rules import BUILT_IN
from dura_tui.follow_task import TIMED_OUT, watch
from support.scenarios.chats import Chat, chatted, publish, publisher
from tui.support.harness import go_to, running, says, text, tick, until

pytestmark = [pytest.mark.sqlite, pytest.mark.slow]


async def test_a_message_is_sent_with_one_key_and_its_answer_appears(engine, path, clock) -> None:
    chat = Chat(engine)
    async with running(path, clock) as pilot:
        await go_to(pilot, "5", chat.task_id)
        await pilot.press("enter")
        await says(pilot, "◐ waits for a message on chat", "m send message")
        await pilot.press("m", *"[b]7", "enter", "y")
        await says(pilot, "▸ message 1", "1 message unread")
        chat.work()
        await says(pilot, "You said: [b]7")
        await pilot.press("m", "ctrl+t", "[", "enter")
        await says(pilot, "as JSON", "✗")
        await pilot.press("]", "enter", "y")
        await says(pilot, "▸ message 2")
        chat.work()
        await says(pilot, "set aside")
        await pilot.press("tab")
        await says(pilot, "Nothing was logged.", "◐ message 2")
        assert "You said" not in text(pilot)


def test_watch_prints_the_conversation_before_what_the_task_waits_for(engine, path, clock) -> None:
    chat, printed = chatted(engine, clock.advance), io.StringIO()
    clock.advance(1)
    with Monitor(path, clock=clock, redaction=BUILT_IN) as monitor:
        assert watch(monitor, chat.task_id, Console(file=printed), refresh=1, timeout=0) == TIMED_OUT
    assert "You said: Where is [b]ord_7[/b]? token=[hidden]\n" in printed.getvalue()
    assert printed.getvalue().splitlines()[-2].endswith("waits for a message on chat")


async def test_a_page_turns_to_the_conversation_when_that_begins(engine, path, clock) -> None:
    task = publisher(engine)
    async with running(path, clock) as pilot:
        await go_to(pilot, "5", task.task_id)
        await pilot.press("enter")
        await says(pilot, "Parameters")
        publish(engine, task, "answer", "Good ", "morning")
        await says(pilot, "Good morning")


async def test_a_typed_topic_outlasts_a_refresh(engine, path, clock):
    chat = Chat(engine)
    async with running(path, clock) as pilot:
        await go_to(pilot, "5", chat.task_id)
        await pilot.press("m")
        await says(pilot, "The task is waiting for topic chat.")
        await pilot.press("x", "tab", *"bids")
        engine.spawn_task(name="other", params=None)
        await until(pilot, lambda: any(row.name == "other" for row in pilot.app.snapshot.counts))
        await tick(pilot, clock, 1)
        await says(pilot, "bids", "The task is waiting for topic chat.")
