"""Errors name the real cause: a paused queue, or a lack of memory."""

import pytest

from dura import Context, EventTimeout
from dura.values import stored_json


def job() -> None:
    pass


def test_timeout_in_a_paused_queue_names_the_pause_and_dura_why(real, monkeypatch):
    monkeypatch.setattr("dura.app.client.wait_for_result._CAUSE_SECONDS", 0)
    real.engine.pause_queue("default")
    handle = real.task(job).spawn()
    with pytest.raises(EventTimeout, match=f"paused or at its limit. `dura why STORE {handle.task_id}`"):
        handle.result(0.001)


def test_lack_of_memory_is_not_called_a_wrong_type(app, monkeypatch):
    write = stored_json._write

    def write_with_little_memory(value, level):
        # The allocation fails lazily, in dura's own code.
        return map(bytes, [2**62]) if value == ["large"] else write(value, level)

    @app.task(attempts=1)
    def load(ctx: Context) -> None:
        ctx.step("read", lambda: ["large"])

    monkeypatch.setattr(stored_json, "_write", write_with_little_memory)
    with pytest.raises(EventTimeout, match="ran out of memory"):
        load.spawn().result()
