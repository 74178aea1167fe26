"""An application with a task in every situation that a copy has to keep. Usage: moving_app.py ADDRESS [hold]"""

import os
import sys
import threading

from dura import Context, Dura, Limit, StoreMoved

app = Dura("unused.db", name="moving")
app.queue("parts", concurrency=2)


def say(line: str) -> None:
    os.write(1, f"{line}\n".encode())


@app.task(limit=Limit("one", 1))
def order(ctx: Context, name: str) -> int:
    ctx.step("charge", say, f"charged {name}")
    if "hold" in sys.argv:
        say("holding")
        threading.Event().wait(600)
    return ctx.attempt


@app.task(queue="parts")
def part(ctx: Context, number: int) -> int:
    ctx.wait_for_event("go")
    return number


@app.task
def whole(ctx: Context) -> int:
    return sum(ctx.map("parts", part, [1, 2, 3]))


@app.task(queue="paused")
def letter() -> str:
    return "sent"


@app.task
def tick() -> None:
    pass


app.schedule("ticks", 0.1, tick)

if __name__ == "__main__":
    app.path = sys.argv[1]
    try:
        app.run(workers=3)
    except StoreMoved as error:
        sys.exit(str(error))
