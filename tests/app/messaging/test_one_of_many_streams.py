"""A reader of one stream does not fetch the items of the task's other streams."""

from functools import partial

from dura import Context
from dura.store.waits import streams


def test_pages_hold_only_their_stream_and_the_last_one_passes_the_others(app, monkeypatch):
    monkeypatch.setattr(streams, "_PAGE", 2)

    @app.task
    def chat(ctx: Context) -> None:
        for n in range(30):
            ctx.publish(n, stream="tokens" if n % 10 else "status")

    handle = chat.spawn()
    handle.result()

    def page(stream, after):
        found = app.engine.database.read(
            partial(streams.read_page, task_id=handle.task_id, stream=stream, after=after)
        )
        return [row[0] for row in found.rows], found.last, found.is_full

    assert page("status", 0) == ([1, 11], 11, True)
    assert page("status", 11) == ([21], 30, False)
    assert page("status", 99) == ([], 99, False)
    assert page("absent", 0) == ([], 30, False)
    assert [item.value for item in handle.stream(stream="status")] == [0, 10, 20]
