"""Wait without occupying a worker: a task that sleeps, and tasks on schedules.

Usage: python examples/sleep_and_schedule.py [path or address]
"""

import sys
import tempfile

from dura import Context, Cron, Dura

app = Dura("schedule.db")  # Replaced below by the argument, or by a temporary file.


@app.task
def remind(ctx: Context, who: str) -> None:
    ctx.step("first mail", print, f"remind {who}: first mail")
    ctx.sleep("wait", 1)  # This can take days, and survives crashes and restarts.
    ctx.wait_for_event("reported:orders")
    ctx.step("second mail", print, f"remind {who}: second mail")


@app.task
def report(about: str) -> None:
    print(f"report: {about}")
    app.emit(f"reported:{about}")


app.schedule("orders", 0.3, report, "orders")
app.schedule("sales", Cron("0 2 * * MON", tz="Europe/Berlin"), report, "sales")


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as folder:
        app.path = sys.argv[1] if len(sys.argv) > 1 else f"{folder}/schedule.db"
        with app.workers(1):
            remind.spawn("ada").result()
