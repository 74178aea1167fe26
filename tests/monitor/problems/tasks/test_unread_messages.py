"""Hundreds of messages on a topic that their task does not read are a warning."""

from dura.monitor.problems.collect import alarms, problems, with_verdict
from dura.records import Want
from support.scenarios.chats import Chat
from support.stores.pools import seen


def test_two_hundred_messages_warn_from_ten_minutes_until_their_task_ends(engine, clock):
    def found():
        every = alarms(problems(seen(engine, with_verdict(Want())), clock()))
        return [(each.severity, each.task_id, each.sentence) for each in every if each.kind == "stuck"]

    chat = Chat(engine)
    for _ in range(199):
        chat.send("hello", "caht")
    clock.advance(600)
    chat.send("hello", "caht")
    clock.advance(599)
    assert found() == []
    clock.advance(1)
    assert found() == [
        (
            "warning",
            chat.task_id,
            "has 200 unread messages on topic caht, but waits for a message on topic chat",
        )
    ]
    engine.cancel_task(chat.task_id)
    assert found() == []
