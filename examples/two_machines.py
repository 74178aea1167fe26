"""Workers on two machines share a PostgreSQL database. One machine fails, and the other one finishes its task.

Usage: python examples/two_machines.py [path or address]

Give it a store of its own, such as 'postgresql://shop@db.internal/shop?schema=demo'. Two processes stand for the machines here.
On real ones, put the address into `Dura(...)`, and run `dura worker two_machines:app` on each.
"""

import os
import socket
import subprocess
import sys
import tempfile
import time
from contextlib import contextmanager

from dura import Context, Dura

app = Dura("machines.db")  # Replaced below by the argument, or by a temporary file.
MACHINE = os.environ.get("MACHINE", socket.gethostname())


@app.task
def order(ctx: Context, order_id: str) -> str:
    charged = ctx.step("charge", lambda: MACHINE)
    shipped = ctx.step("ship", ship, order_id)
    return f"{order_id}: charged on {charged}, shipped from {shipped}, attempt {ctx.attempt}"


def ship(order_id: str) -> str:
    print(f"{MACHINE} begins to ship {order_id}", flush=True)
    if MACHINE == "north":
        time.sleep(600)  # This machine fails here.
    return MACHINE


@contextmanager
def machine(name: str):
    command = [sys.executable, __file__, app.path, "worker"]
    with subprocess.Popen(command, env={**os.environ, "MACHINE": name}, stdout=subprocess.PIPE) as process:
        try:
            yield process
        finally:
            process.kill()


def main():
    first = order.spawn("ord_1")
    with machine("north") as north:
        print(north.stdout.readline().decode(), end="")
        with machine("south"):
            print(order.spawn("ord_2").result())
            north.kill()
            print("north has failed")
            print(first.result())


if __name__ == "__main__":
    if "worker" in sys.argv:
        app.path = sys.argv[1]
        app.run(workers=1)
    else:
        with tempfile.TemporaryDirectory() as folder:
            app.path = sys.argv[1] if len(sys.argv) > 1 else f"{folder}/machines.db"
            main()
