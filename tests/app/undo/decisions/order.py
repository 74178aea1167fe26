"""An order with an approval and a refund, which kills its own process after a chosen call of the context. Run as a program.

    order.py FOLDER sync|async ANSWER STORE

Each run of the program kills itself at the next place, which it finds in FOLDER, until none is left.
"""

import os
import sys
import time
from datetime import timedelta
from pathlib import Path

from dura import AlreadyAnswered, AsyncContext, Context, Dura, GiveUp, TaskFailed
from dura.store.claims import crash_blame

# The run is resumed at once after each kill, not after 1, 3 and 7 seconds.
crash_blame._MAX_DOUBLINGS = 0

folder, kind, answer = Path(sys.argv[1]), sys.argv[2], sys.argv[3]

app = Dura(sys.argv[4])


def note(effect: str) -> None:
    with (folder / "effects").open("a") as effects:
        effects.write(f"{effect}\n")


def maybe_die(place: str) -> None:
    """Die at this place if that has not happened before."""
    mark = folder / f"died {place}"
    if not mark.exists():
        mark.touch()
        os.kill(os.getpid(), 9)


def charge_card(order_id: str) -> str:
    note("charge")
    return f"ch_{order_id}"


def refund_card(paid: str) -> None:
    note(f"refund {paid}")


def send_receipt(order_id: str) -> None:
    note(f"receipt {order_id}")


@app.task
def order(ctx: Context, order_id: str) -> str:
    paid = ctx.step("charge", charge_card, order_id)
    maybe_die("after the charge")
    ctx.on_failure("refund", refund_card, paid)
    approved = ctx.ask("ship", "Ship it?", timeout=timedelta(hours=1), default=False)
    maybe_die("after the answer")
    if not approved:
        raise GiveUp("not approved")
    ctx.sleep("cool down", 0.1)
    maybe_die("after the sleep")
    ctx.step("receipt", send_receipt, order_id)
    maybe_die("after the receipt")
    return paid


@app.task
async def async_order(ctx: AsyncContext, order_id: str) -> str:
    paid = await ctx.step("charge", charge_card, order_id)
    maybe_die("after the charge")
    ctx.on_failure("refund", refund_card, paid)
    approved = await ctx.ask("ship", "Ship it?", timeout=timedelta(hours=1), default=False)
    maybe_die("after the answer")
    if not approved:
        raise GiveUp("not approved")
    await ctx.sleep("cool down", 0.1)
    maybe_die("after the sleep")
    await ctx.step("receipt", send_receipt, order_id)
    maybe_die("after the receipt")
    return paid


def main() -> None:
    task = order if kind == "sync" else async_order
    with app.workers(2):
        handle = task.options(key="o1").spawn("o1")
        while handle.status() not in ("completed", "failed"):
            if app.engine.open_questions(handle.task_id):
                try:
                    app.answer(handle, answer == "yes", by="ann")
                except AlreadyAnswered:
                    continue
            time.sleep(0.01)
        try:
            note(f"result {handle.result()}")
        except TaskFailed as failure:
            note(f"failed {failure.kind}")


if __name__ == "__main__":
    main()
