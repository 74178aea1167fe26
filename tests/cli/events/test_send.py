"""`dura send`, and what other commands say of a task that receives messages."""

import asyncio
import io
import time
from types import SimpleNamespace

import pytest

from cli.program.shop import NASTY, Command
from dura import AsyncContext, DurableEngine, RetryAfter
from dura.cli.commands import events_and_messages
from support.processes.waiting import wait_until
from support.scenarios.chats import Chat


@pytest.fixture
def chat(ready_store):
    engine = DurableEngine(ready_store)
    yield Chat(engine)
    engine.close()


def test_text_and_values_are_sent_on_the_awaited_topic_and_stay_out_of_the_audit(
    dura: Command, path, chat: Chat, monkeypatch
) -> None:
    sent = dura("send", path, chat.task_id[-8:], "42", "--key", "a", "--actor", "ann", "--json").json
    assert sent == {"task_id": chat.task_id, "number": 1, "topic": "chat", "first": True, "as_text": []}
    again = dura("send", path, chat.task_id, "43", "--key", "a")
    assert (again.code, "nothing was sent" in again.out) == (0, True)
    chat.work()
    assert "not on bids" in dura("send", path, chat.task_id, "--value", "42", "--topic", "bids").err
    monkeypatch.setattr("sys.stdin", io.StringIO(f"{NASTY}\n"))
    assert dura("send", path, chat.task_id, "--text-file", "-").code == 0
    chat.work()
    found = dura("task", path, chat.task_id, "--json").json["conversation"]
    assert [(each["value"], each["state"]) for each in found["messages"]] == [
        ("42", "read"),
        (42, "unread"),
        (NASTY, "read"),
    ]
    assert [each["text"] for each in found["passages"]] == ["You said: 42", f"You said: {NASTY}"]
    page = dura("task", path, chat.task_id).out
    assert "You said: [/bold] \\x1b[31mred" in page
    assert "\x1b" not in page
    audit = dura("audit", path, "--json").out
    assert "message 3 on topic chat" in audit
    assert "second line" not in audit


def test_what_cannot_be_sent_is_refused(dura: Command, path, chat: Chat) -> None:
    for words in (
        [],
        [""],
        ["a", "--value", "1"],
        ["--value", "a"],
        ["[hidden]"],
        ["a", "--topic", ""],
        ["a", "--timeout", "1"],
    ):
        assert dura("send", path, chat.task_id, *words).code == 2, words
    chat.send("bye")
    chat.work()
    refused = dura("send", path, chat.task_id, "hello")
    assert (refused.code, "has ended as completed" in refused.err) == (1, True)


def test_other_commands_lead_to_send(dura: Command, path, chat: Chat) -> None:
    why = dura("why", path, chat.task_id).out
    assert "waits for a message on chat" in why
    assert "`dura send --topic chat`" in why
    assert "`dura send`" in dura("wake", path, chat.task_id).err
    assert dura("emit", path, f"dura.message:{chat.task_id}/chat").code == 2
    for command in ("tasks", "sleeping"):
        assert "a message" in dura(command, path).out


def test_watching_prints_only_the_answer_to_this_message(
    dura: Command, path, chat: Chat, monkeypatch
) -> None:
    late = dura("send", path, chat.task_id, "one", "--watch", "--timeout", "0")
    assert (late.code, "is still ready" in late.err) == (1, True)
    chat.work()
    # The worker runs whenever the command pauses.
    monkeypatch.setattr(
        events_and_messages, "time", SimpleNamespace(monotonic=time.monotonic, sleep=lambda _: chat.work())
    )
    done = dura("send", path, chat.task_id, "two", "--watch")
    assert (done.code, done.out.splitlines()[1::2]) == (0, ["  two", "  You said: two"])
    unfit = dura("send", path, chat.task_id, "--value", "3", "--watch")
    assert (unfit.code, "has set the message aside" in unfit.err) == (1, True)
    assert dura("send", path, chat.task_id, "bye", "--watch", "--json").json["state"] == "completed"


def test_a_task_that_pauses_in_its_answer_gets_no_ordinary_message_on_its_other_topic(
    dura: Command, path, chat: Chat
) -> None:
    def busy() -> None:
        raise RetryAfter(3600)

    @chat.app.task(queue="chat")
    async def assistant(ctx: AsyncContext) -> None:
        await ctx.receive("question")
        await asyncio.gather(ctx.receive("stop", topic="stop"), ctx.step("answer", busy))

    handle = assistant.spawn()
    handle.send("first")
    with chat.app.workers(1):
        wait_until(lambda: handle.status() == "sleeping")
    assert dura("send", path, handle.task_id, "second", "--json").json["topic"] == "default"
    watched = dura("send", path, handle.task_id, "third", "--watch", "--timeout", "0.01s")
    assert "is still sleeping" in watched.err


def test_the_audit_says_who_has_sent_or_deleted_and_why(dura, engine, path) -> None:
    task_id = engine.spawn_task(name="chat", params=None).task_id
    engine.set_state(namespace="n", key="k", value=1)
    for command, *words in (("send", task_id, "hello"), ("delete-state", "n", "k")):
        assert (
            dura(command, path, *words, "--actor", f"who {command}", "--reason", f"why {command}").code == 0
        )
        audit = dura("audit", path, "--json").out
        assert (f"who {command}" in audit, f"why {command}" in audit) == (True, True)
