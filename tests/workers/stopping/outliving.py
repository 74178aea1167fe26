"""A program that ends while its tasks still use a thread pool: `outliving.py STORE NAME...`.

Each task works until Python's exit shuts its thread pool down, and then tries to store the damage.
"""

import asyncio
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

from dura import AsyncContext, Context, Dura, Step, run_workers

app, names = Dura(sys.argv[1]), sys.argv[2:]
begun, all_begun = set(), threading.Event()
shared = ThreadPoolExecutor(1)


def upload(name: str) -> None:
    with ThreadPoolExecutor(1) as parts:
        while True:
            parts.submit(time.sleep, 0.01).result()
            note_begun(name)


def send(name: str) -> str:
    with suppress(RuntimeError):
        upload(name)
    return "partial"


async def asend(name: str) -> str:
    with suppress(RuntimeError):
        while True:
            await asyncio.to_thread(time.sleep, 0.01)
            note_begun(name)
    return "partial"


def note_begun(name: str) -> None:
    begun.add(name)
    if len(begun) == len(names):
        all_begun.set()


@app.task
def returns() -> str:
    return send("returns")


@app.task
def step_returns(ctx: Context) -> None:
    ctx.step("send", send, "step_returns")


@app.task
def step_raises(ctx: Context) -> None:
    ctx.on_failure("refund", print, "refunded")
    ctx.step(Step("upload", attempts=1), upload, "step_raises")


@app.task
def emits() -> None:
    app.emit("sent", send("emits"))


@app.task
def transaction(ctx: Context) -> None:
    ctx.transaction("book", lambda _: send("transaction"))


@app.task
async def async_returns() -> str:
    return await asend("async_returns")


@app.task
async def async_step_returns(ctx: AsyncContext) -> None:
    await ctx.step("send", asend, "async_step_returns")


@app.task
def shared_executor() -> str:
    with suppress(RuntimeError):
        while True:
            shared.submit(time.sleep, 0.01).result()
            note_begun("shared_executor")
    return "partial"


def own_thread() -> str:
    """Leave a thread running, and use no thread pool until the exit has begun."""
    threading.Thread(target=threading.main_thread().join, daemon=False).start()
    note_begun("own_thread")
    threading.main_thread().join()
    return send("own_thread")


HANDLERS = {
    "own_thread": lambda *_: own_thread(),
    "handler_returns": lambda _, task: send(task.name),
    "handler_raises": lambda _, task: upload(task.name),
    "checkpoint": lambda engine, task: engine.checkpoint(
        task_id=task.task_id, step_name="send", fn=lambda: send(task.name)
    ),
}


def delay_exit() -> None:
    """Keep the process alive until each run is settled, so that no run merely lacks the time to store."""
    threading.main_thread().join()
    while app.engine.task_counts_by_state().get("running"):
        time.sleep(0.01)


for each in names:
    app.engine.spawn_task(name=each, params={})
if "shared_executor" in names:
    shared.submit(int).result()  # Its thread is older than the workers, so the exit does not abandon it.
threading.Thread(target=delay_exit).start()
if names[0] in HANDLERS:
    run_workers(app.engine, handlers=HANDLERS, worker_count=3, stop_event=all_begun, shutdown_grace_secs=0)
else:
    with app.workers(len(names), grace=0):
        all_begun.wait()
