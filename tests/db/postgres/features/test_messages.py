"""Messages between tasks whose transactions overlap."""

import threading
from contextlib import closing

import pytest

from dura import Context, Dura, Transaction
from support.stores.stores import Address

pytestmark = pytest.mark.server


def test_two_tasks_that_send_to_each_other_in_transactions_both_get_one_message(path: Address) -> None:
    app, sent = Dura(path), {"a": threading.Event(), "b": threading.Event()}
    begun = {name: threading.Event() for name in sent}

    def tell(tx: Transaction, name: str, other: str) -> None:
        begun[name].set()
        assert all(each.wait(60) for each in begun.values())  # A task that is locked could not get here.
        tx.send(other, name)
        sent[name].set()
        assert all(each.wait(60) for each in sent.values())  # Each now holds the lock that the other needs.

    @app.task
    def talk(ctx: Context, name: str) -> list[str | None]:
        ctx.transaction("tell", tell, name, ctx.receive("peer", str, topic="peers"))
        return [ctx.receive("first", str), ctx.receive("second", str, timeout=0, default=None)]

    a, b = talk.spawn("a"), talk.spawn("b")
    a.send(b.task_id, topic="peers")
    b.send(a.task_id, topic="peers")
    with closing(app.engine), app.workers():
        assert [a.result(100), b.result(100)] == [["b", None], ["a", None]]
