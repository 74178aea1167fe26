"""Collect a burst of items, and handle them in batches. `Debounce` would keep only the last item.

Usage: python examples/batches.py [path or address]
"""

import sys
import tempfile

from dura import Context, Dura

app = Dura("batches.db")  # Replaced below by the argument, or by a temporary file.

BATCH = 3


@app.task
def digest(ctx: Context) -> None:
    """Mail a batch when it is full, or when no item has come for half a second."""
    batch = [ctx.receive("item 0", str)]
    while len(batch) < BATCH:
        item = ctx.receive(f"item {len(batch)}", str, timeout=0.5, default=None)
        if item is None:
            break
        batch.append(item)
    ctx.step("mail", print, "mailing", ", ".join(batch))
    ctx.publish(batch)  # Only so that `main` knows when to stop.
    ctx.restart()  # Unread messages stay for the next round.


def main():
    for comment in "abcde":
        # The key makes all senders use the same task. If that task fails, `send` raises ActionRefused until it is requeued.
        collector = digest.options(key="digest").spawn()
        collector.send(comment)
    with app.workers(1):
        for item in collector.stream(list[str]):
            if "e" in item.value:
                break


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as folder:
        app.path = sys.argv[1] if len(sys.argv) > 1 else f"{folder}/batches.db"
        main()
