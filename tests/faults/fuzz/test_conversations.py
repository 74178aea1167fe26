"""Sending, receiving, publishing and reading, with arguments of all kinds."""

from contextlib import suppress
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from dura import Context, Dura, DurableEngine, EngineError, InvalidValue, NotStorable
from faults.fuzz.arguments import some
from faults.fuzz.scene import SETTINGS
from faults.fuzz.values import JSON, TEXTS, WILD
from support.scenarios import conversations, stalled
from support.stores.stores import Address, dump

pytestmark = [pytest.mark.search, pytest.mark.server]

NAMES = st.sampled_from(["default", "a/b", "%"])


def test_a_message_is_stored_or_refused_without_a_trace(engine: DurableEngine, path: Address) -> None:
    app = conversations.application(engine)
    handle = app.tasks["chat"].spawn(1)

    def in_transaction(message: Any, **options: Any) -> bool:
        with app.transaction() as tx:
            return tx.send(handle, message, **options)

    @SETTINGS
    @given(st.sampled_from([handle.send, in_transaction]), JSON | WILD, some(topic=NAMES, key=NAMES))
    def fuzz(send: Any, message: Any, options: dict[str, Any]) -> None:
        before, is_new = dump(path), False
        with suppress(InvalidValue, NotStorable):
            is_new = send(message, **options)
        assert len(dump(path)["dura_messages"]) == len(before["dura_messages"]) + is_new

    fuzz()


def test_a_stream_is_read_or_its_arguments_are_refused(engine: DurableEngine) -> None:
    handle = conversations.finished(engine)

    @SETTINGS
    @given(
        some(
            stream=NAMES,
            after=st.integers(0),
            follow=st.booleans(),
            timeout=st.floats(0, 9),
        )
    )
    def fuzz(options: dict[str, Any]) -> None:
        with suppress(EngineError):
            assert len(list(handle.stream(str, **options))) <= 8

    fuzz()


def test_a_task_receives_and_publishes_or_is_told_what_is_wrong(engine: DurableEngine) -> None:
    @SETTINGS
    @given(JSON | WILD, NAMES | TEXTS | st.none(), some(name=NAMES, topic=NAMES, timeout=st.floats(0, 9)))
    def fuzz(value: Any, stream: Any, receiving: dict[str, Any]) -> None:
        def job(ctx: Context) -> None:
            with suppress(InvalidValue, NotStorable):
                ctx.publish(value, stream=stream)
            with suppress(InvalidValue, NotStorable):
                ctx.receive(**{"name": "next", "timeout": 1, "default": None} | receiving)

        task = engine.get_task(stalled.begin(engine, job, Dura(engine.db_path))[0])
        assert (task.state in ("sleeping", "completed"), task.attempts) == (True, 1), task

    fuzz()
