"""What the monitor reads of messages and streams, and how it tells what is new."""

import pytest

from dura import DurableEngine
from dura.monitor import Monitor
from dura.monitor.format.cells import plain
from dura.monitor.problems.collect import verdict, with_verdict
from dura.monitor.task import conversation
from dura.monitor.task.conversation import Transcript, conversation_lines
from dura.records import Cause, TaskDetail, Want
from dura.redaction.rules import BUILT_IN
from dura.store.waits.messages import NewMessage, send
from support.scenarios.chats import Chat, chatted, publish, publisher, withdraw
from support.stores.clocks import ManualClock


def read(engine: DurableEngine, path, task_id: str) -> TaskDetail:
    with Monitor(path, clock=engine.now, redaction=BUILT_IN) as monitor:
        detail = monitor.snapshot(Want(task_id=task_id)).task
    assert detail is not None
    return detail


def texts(detail: TaskDetail) -> list[str | None]:
    assert detail.conversation is not None
    return [passage.text or passage.value for passage in detail.conversation.passages]


def test_messages_have_their_states_and_stand_before_their_answers(engine, path, clock: ManualClock) -> None:
    chat = chatted(engine, clock.advance)
    detail = read(engine, path, chat.task_id)
    assert [each.state for each in detail.conversation.messages] == ["read", "set_aside", "unread"]
    lines = [plain(line) for line in conversation_lines(detail, engine.now()) if line]
    assert [line[:11] for line in lines] == [
        "▸ message 1", "  Where is ", "◂ answer 1 ", "  You said:", "▸ message 2", '  {"n": 1}', "▸ message 3", "  stop", "◐ waits for"
    ]  # fmt: skip
    assert lines[3] == "  You said: Where is [b]ord_7[/b]? token=[hidden]"
    assert "set aside: " in lines[4]
    chat.send("bye")
    chat.work()
    assert read(engine, path, chat.task_id).conversation.messages[2].state == "never_read"


def test_a_sender_is_shown_by_its_whole_name_or_its_short_id(engine, path) -> None:
    task_id = publisher(engine).task_id
    engine.send_message(task_id=task_id, message=1, actor="task force commander")
    engine.database.write(lambda tx: send(tx, NewMessage(task_id, "default", "2", sender_id=task_id)))
    lines = [plain(line) for line in conversation_lines(read(engine, path, task_id), engine.now())]
    by_person, by_task = (line for line in lines if line.startswith("▸"))
    assert "from task force commander " in by_person
    assert f"from task {task_id[-8:]} " in by_task


def test_a_task_that_waits_for_a_message_is_healthy_and_waits_for_no_event(engine, path) -> None:
    chat = Chat(engine)
    [reason] = read(engine, path, chat.task_id).why
    assert (reason.cause, reason.subject) == (Cause.MESSAGE, "chat")
    with Monitor(path, clock=engine.now) as monitor:
        snapshot = monitor.snapshot(with_verdict(Want(awaited=10, approvals=10, known=True)))
    assert (snapshot.awaited, snapshot.approvals, snapshot.waiting, snapshot.known.events) == ((), (), 0, ())
    [line] = verdict(snapshot, snapshot.taken_at)
    assert plain(line).startswith("○ no alarm  ")


def test_tokens_are_joined_by_stream_and_step_and_withdrawn_ones_are_gone(engine, path) -> None:
    task = publisher(engine)
    for step, stream, token in ("adA", "bdB", "aoO", "ada", "cdC", "bdb"):
        publish(engine, task, step, token, stream={"d": "default", "o": "other"}[stream])
    publish(engine, task, "a", {"tool": "pay", "api_key": "k"}, "after")
    withdraw(engine, task, "c")
    assert texts(read(engine, path, task.task_id)) == [
        "Aa",
        "Bb",
        "O",
        '{"tool": "pay", "api_key": "[hidden]"}',
        "after",
    ]


@pytest.mark.parametrize(
    "text",
    [
        "password=XYZXYZ",
        "at postgres://ann:XYZXYZ@db/shop",
        "Bearer XYZXYZXYZ",
        "-----BEGIN PRIVATE KEY-----\nXYZ\nXYZ\n-----END PRIVATE KEY-----",
    ],
)
def test_no_part_of_a_secret_is_shown_while_its_tokens_come(engine, path, text: str) -> None:
    task = publisher(engine)
    with Monitor(path, redaction=BUILT_IN) as monitor:
        for start in range(len(text)):
            publish(engine, task, "answer", text[start])
            [shown] = texts(monitor.snapshot(Want(task_id=task.task_id)).task)
            assert "X" not in shown
    assert "[hidden]" in shown


def test_a_secret_is_hidden_whose_name_is_in_another_step_or_was_not_read(engine, path, monkeypatch) -> None:
    task = publisher(engine)
    publish(engine, task, "one", "the pass", "word: ")
    publish(engine, task, "two", "hunter2", " is safe")
    assert texts(read(engine, path, task.task_id)) == ["the password: ", "[hidden] is safe"]
    monkeypatch.setattr(conversation, "_PAGE", 2)
    monkeypatch.setattr(conversation, "_MAX_ITEMS", 4)
    publish(engine, task, "three", "token=", "hun", "ter2", "\nnext", " line")
    assert texts(read(engine, path, task.task_id)) == ["[hidden]\nnext line"]


def test_a_message_is_hidden_by_its_topic_also_in_its_step_and_its_refusal(engine, path) -> None:
    chat = Chat(engine, "otp")
    for message in (987654, "bye"):
        chat.send(message, "otp")
        chat.work()
    detail = read(engine, path, chat.task_id)
    assert [each.value for each in (*detail.conversation.messages, *detail.checkpoints)] == ['"[hidden]"'] * 3
    assert detail.conversation.messages[0].refusal == "it is not valid: [hidden]"


def test_only_the_end_of_a_long_conversation_is_read(engine, path) -> None:
    task = publisher(engine)
    publish(engine, task, "answer", *(f"{n}\n" for n in range(4_500)))
    for message in (*range(100), "é\n" * 7_000):
        engine.send_message(task_id=task.task_id, message=message)
    detail = read(engine, path, task.task_id)
    [passage] = detail.conversation.passages
    assert (passage.first, passage.last, passage.cut) == (501, 4_500, True)
    lines = [plain(line) for line in conversation_lines(detail, engine.now())]
    assert lines[:2] == [
        "… not shown: 1 earlier message, 1 of them unread",
        "… not shown: the items before number 501",
    ]
    assert lines[-1].endswith("…")
    publish(engine, task, "large", *["x" * 90_000] * 3)
    assert read(engine, path, task.task_id).conversation.items_from == 4_502


def test_a_transcript_gives_each_line_once_and_tells_of_withdrawals(engine, path, monkeypatch) -> None:
    task, transcript = publisher(engine), Transcript()
    monkeypatch.setattr(conversation, "_PAGE", 4)
    monkeypatch.setattr(conversation, "_MAX_ITEMS", 8)

    def news(*tokens: str) -> list[str]:
        if tokens:
            publish(engine, task, "answer", *tokens)
        lines = transcript.news(read(engine, path, task.task_id), engine.now())
        return [plain(line).split("  ")[0] or plain(line).strip() for _, line in lines]

    assert news("hal") == []
    assert [plain(line) for line in transcript.unfinished] == ["  hal"]
    assert news("f\x1b\n\nan") == ["◂ answer", "half\\x1b", ""]
    withdraw(engine, task, "answer")
    assert news("whole\n") == ["✗ withdrawn: the items that answer had published", "◂ answer", "whole"]
    for n in range(12):
        assert news(f"line {n}", "\n") == [f"line {n}"]
    assert news("the end") == []
    engine.complete_run(run_id=task.run_id, claim_token=task.claim_token, result=None)
    assert news() == ["the end"]
    assert news() == []
