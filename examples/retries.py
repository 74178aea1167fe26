"""Retry what fails. One service recovers at the third attempt, the other one never does.

Usage: python examples/retries.py [path or address]
"""

import logging
import sys
import tempfile
from collections import Counter

from dura import Context, Dura, GiveUp, RetryAfter, TaskFailed

app = Dura("retries.db")  # Replaced below by the argument, or by a temporary file.
calls: Counter[str] = Counter()


@app.task
def sync_customer(ctx: Context, customer: str) -> str:
    record = ctx.step("load", load, customer)
    return ctx.step("push", push, record)


def load(customer: str) -> str:
    print(f"  {customer}: loaded (this step runs only once)")
    return customer


def push(record: str) -> str:
    calls[record] += 1
    print(f"  {record}: push, attempt {calls[record]}")
    if record == "hopeless":
        raise GiveUp("the record has no e-mail address")  # ends the attempts
    if calls[record] < 3:
        raise RetryAfter(
            0.1, "503 Service Unavailable"
        )  # any other exception waits for a second, then for longer
    return f"synced {record}"


def main():
    # Do not log the failed attempts.
    logging.getLogger("dura").setLevel(logging.CRITICAL)
    with app.workers(1):
        flaky, hopeless = sync_customer.spawn("flaky"), sync_customer.spawn("hopeless")
        print(flaky.result())
        try:
            hopeless.result()
        except TaskFailed:
            reason = app.engine.get_task(hopeless.task_id).failure_reason
            print(f"hopeless: {reason['message']}")
    print(f"failed attempts in the store: {len(app.engine.recent_failures())}")


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as folder:
        app.path = sys.argv[1] if len(sys.argv) > 1 else f"{folder}/retries.db"
        main()
