"""Decide which worker runs which task, and in which order, with queues, priorities and lanes.

Usage: python examples/queues_and_lanes.py [path or address]
"""

import sys
import tempfile
import threading
import time

from dura import Dura, run_workers

app = Dura("queues.db")  # Replaced below by the argument, or by a temporary file.


@app.task
def handle(what: str) -> None:
    say(f"  {threading.current_thread().name}: {what}")
    time.sleep(0.1)


def say(line: str) -> None:
    sys.stdout.write(f"{line}\n")  # print writes the end of the line separately.


def main():
    say("one worker takes the highest priority first:")
    first = [handle.options(priority=-10).spawn("newsletter"), handle.spawn("order")]
    first.append(handle.options(priority=10).spawn("express order"))
    with app.workers(1):
        wait_for(first)

    say("a pool takes from the queues that it serves:")
    orders = [handle.spawn(f"order {n}") for n in (1, 2)]
    report = handle.options(queue="reports").spawn("report")
    with app.workers(2, queues=["default"]):
        wait_for(orders)
    say(f"  the report is still {report.status()}")
    with app.workers(1, queues=["reports"]):
        wait_for([report])

    say("worker 0 is a lane for low priorities, worker 1 takes anything:")
    rush = [handle.options(priority=10).spawn(f"express order {n}") for n in range(1, 7)]
    bulk = [handle.options(priority=-10).spawn(f"newsletter {n}") for n in (1, 2)]
    # One of the two workers takes nothing above priority 0, so the newsletter is sent despite the express orders.
    # Only the pools of the engine have lanes.
    stop = threading.Event()
    options = {"worker_count": 2, "lanes": [(0, 1)], "handle_signals": False, "stop_event": stop}
    pool = threading.Thread(
        target=run_workers, args=[app.engine], kwargs={"handlers": app.handlers(), **options}, daemon=True
    )
    pool.start()
    wait_for(rush + bulk)
    stop.set()
    pool.join()


def wait_for(tasks) -> None:
    for task in tasks:
        task.result()


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as folder:
        app.path = sys.argv[1] if len(sys.argv) > 1 else f"{folder}/queues.db"
        main()
