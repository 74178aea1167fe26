"""Spawn a task with two steps, and run it.

Usage: python examples/quickstart.py [path or address]
"""

import sys
import tempfile

from dura import Context, Dura

app = Dura("quickstart.db")  # `__main__` replaces the path.


@app.task
def order(ctx: Context, order_id: str, amount: int) -> str:
    charge = ctx.step("charge", charge_card, order_id, amount)
    ctx.step("receipt", send_receipt, charge)
    return charge


def charge_card(order_id: str, amount: int) -> str:
    print(f"  step charge: {amount} EUR for {order_id}")
    return f"ch_{order_id}"


def send_receipt(charge: str) -> None:
    print(f"  step receipt: for charge {charge}")


def main():
    placed = order.options(key="ord_1").spawn("ord_1", 42)
    again = order.options(key="ord_1").spawn("ord_1", 42)
    print(f"spawned twice with the same key, which made one task: {placed.task_id == again.task_id}")
    with app.workers():
        print(f"result: {placed.result()}")


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as folder:
        app.path = sys.argv[1] if len(sys.argv) > 1 else f"{folder}/quickstart.db"
        main()
