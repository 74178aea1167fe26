"""Read a live store without changing it: a tiny dashboard, and the same data as JSON.

Usage: python examples/monitor_json.py [path or address]
"""

import json
import logging
import sys
import tempfile
import time
from dataclasses import asdict

from dura import Context, Dura, GiveUp
from dura.monitor import Monitor
from dura.records import Want

app = Dura("monitor.db")  # Replaced below by the argument, or by a temporary file.


@app.task
def order(ctx: Context, order_id: str, amount: int) -> str:
    if amount > 1000:
        ctx.wait_for_event(f"approved:{order_id}")
    if amount < 0:
        raise GiveUp("an order cannot cost less than nothing")
    return "charged"


def dashboard(path):
    with Monitor(path) as monitor:
        snapshot = monitor.snapshot(Want(awaited=10, failures=10, workers=True))

    print(f"tasks: {', '.join(f'{count} {state}' for state, count in sorted(snapshot.totals().items()))}")
    for event in snapshot.awaited:
        print(f"waiting: {event.waiter_count} for {event.event_name}")
    for failure in snapshot.failures:
        print(f"failed: {failure.task_name}, {failure.failure_reason['message']}")
    for worker in snapshot.workers:
        print(f"worker: {worker.completed} completed, {worker.failed} failed, {worker.presence}")

    counts = [asdict(row) for row in snapshot.counts]
    print(json.dumps({"taken_at": snapshot.taken_at.isoformat(), "ready": snapshot.ready, "counts": counts}))


def main():
    logging.getLogger("dura").setLevel(logging.CRITICAL)
    with app.workers(1):
        for number, amount in enumerate([20, 35, 4200, -1], start=1):
            order.spawn(f"ord_{number}", amount)
        while app.engine.task_counts_by_state() != {"completed": 2, "failed": 1, "sleeping": 1}:
            time.sleep(0.02)
        dashboard(app.path)


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as folder:
        app.path = sys.argv[1] if len(sys.argv) > 1 else f"{folder}/monitor.db"
        main()
