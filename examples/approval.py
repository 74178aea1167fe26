"""Wait for a person without occupying a worker. One order is approved, the other one times out and is refunded.

Usage: python examples/approval.py [path or address]
"""

import sys
import tempfile
import time

from dura import AlreadyAnswered, Context, Dura, GiveUp, Step, TaskFailed

# After a bug or an outage, the order is tried five times, and then asks a person before it refunds.
app = Dura("approval.db")  # `__main__` replaces the path.


@app.task
def order(ctx: Context, order_id: str) -> str:
    paid = ctx.step("charge", charge_card, order_id)
    ctx.on_failure("refund", refund_card, paid)
    # Here the function ends. When there is an answer, it starts again from the top, and `charge` returns its result.
    if not ctx.ask("ship", f"Ship {order_id}?", details={"paid": paid}, timeout=2, default=False):
        raise GiveUp("nobody approved it")
    return ctx.step(Step("send", irreversible=True), send_parcel, order_id)  # No refund after this.


def send_parcel(order_id: str) -> str:
    return f"{order_id} is shipped"


def charge_card(order_id: str) -> str:
    print(f"charging {order_id}")
    return f"ch_{order_id}"


def refund_card(paid: str) -> None:
    print(f"refunding {paid}")


def main():
    with app.workers(1):
        first, second = order.spawn("ord_1"), order.spawn("ord_2")
        while {first.status(), second.status()} != {"sleeping"}:
            time.sleep(0.02)
        print("both orders wait, and the only worker is free")

        # Any program that opens the store can answer; so can a person, with `dura answer` or in `dura-tui`.
        app.answer(first, True, by="ada")
        try:
            app.answer(first, False, by="bob")
        except AlreadyAnswered as error:
            print(f"bob was too late: {error.by} has answered")
        print(first.result())
        try:
            second.result()
        except TaskFailed as failure:
            print(f"ord_2 failed: {failure.kind}")


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as folder:
        app.path = sys.argv[1] if len(sys.argv) > 1 else f"{folder}/approval.db"
        main()
