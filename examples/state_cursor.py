"""Keep data across tasks: the position in a feed, and counters.

Usage: python examples/state_cursor.py [path or address]
"""

import sys
import tempfile

from dura import Context, Dura, Transaction

app = Dura("cursor.db")  # Replaced below by the argument, or by a temporary file.

FEED = ["v1.0", "v1.1", "v1.2", "v2.0", "v2.1"]
"""Stands for a service that returns new entries."""

PAGE = 2


@app.task
def poll_feed(ctx: Context) -> int:
    # Read in a step: if the process dies after the cursor was moved, the next one must not move it again.
    cursor = ctx.step("cursor", read_cursor)
    new = ctx.step("fetch", fetch, cursor)
    ctx.step(
        "advance", app.engine.set_state, namespace="feeds", key="releases.cursor", value=cursor + len(new)
    )
    ctx.transaction("count", count, new)  # An ordinary step could count twice after a crash.
    return len(new)


def read_cursor() -> int:
    return app.engine.get_state(namespace="feeds", key="releases.cursor", default=0)


def fetch(cursor: int) -> list[str]:
    new = FEED[cursor : cursor + PAGE]
    print(f"poll from {cursor}: {', '.join(new) or 'nothing new'}")
    return new


def count(tx: Transaction, new: list[str]) -> None:
    for entry in new:
        major = entry.partition(".")[0]
        # This reads and writes in one transaction, so no increment is lost.
        app.engine.update_state(namespace="counters", key=major, fn=lambda count: count + 1, default=0)


def main():
    with app.workers(1):
        while poll_feed.spawn().result():
            pass
    print(f"cursor: {app.engine.get_state(namespace='feeds', key='releases.cursor')}")
    print(f"counters: {app.engine.list_state('counters')}")


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as folder:
        app.path = sys.argv[1] if len(sys.argv) > 1 else f"{folder}/cursor.db"
        main()
