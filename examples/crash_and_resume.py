"""Kill a worker in the middle of a step. Another one takes over, and does not repeat finished steps.

Usage: python examples/crash_and_resume.py [path or address]
"""

import subprocess
import sys
import tempfile
import time

from dura import Context, Dura

app = Dura("crash.db")  # Replaced below by the argument, or by a temporary file.


@app.task
def order(ctx: Context, order_id: str) -> str:
    print(f"the function starts, attempt {ctx.attempt}", flush=True)
    ctx.step("reserve", say, "reserve")
    ctx.step("charge", charge, order_id)
    return f"{order_id} is shipped"


def say(step: str) -> None:
    print(f"  step {step} runs", flush=True)


def charge(order_id: str) -> None:
    say("charge")
    if "worker" in sys.argv:
        time.sleep(60)  # The process is killed here.


def main():
    placed = order.spawn("ord_1")
    with subprocess.Popen(
        [sys.executable, __file__, app.path, "worker"], stdout=subprocess.PIPE, text=True
    ) as worker:
        for line in worker.stdout:
            print(line, end="")
            if "step charge" in line:
                break
        worker.kill()  # SIGKILL
    print(f"the worker's process was killed in the middle of that step: exit code {worker.returncode}")

    with app.workers(1):  # On Linux, they notice within two seconds that the other process has died.
        print(placed.result())


if __name__ == "__main__":
    if "worker" in sys.argv:
        app.path = sys.argv[1]
        app.run(workers=1)
    else:
        with tempfile.TemporaryDirectory() as folder:
            app.path = sys.argv[1] if len(sys.argv) > 1 else f"{folder}/crash.db"
            main()
