"""An application whose tasks leave every kind of thread behind. As a program, it runs its workers in the way that it is told."""

import asyncio
import atexit
import multiprocessing
import os
import sys
import threading
import time
from concurrent.futures import ProcessPoolExecutor, ThreadPoolExecutor
from datetime import timedelta
from pathlib import Path

from dura import Dura

app = Dura("store.db")
shared = ThreadPoolExecutor(1)
shared.submit(int).result()


def hang(name: str) -> None:
    Path(name).touch()
    time.sleep(300)


@app.task
async def to_thread() -> None:
    await asyncio.to_thread(hang, "to_thread")


@app.task
async def blocked_loop() -> None:
    hang("blocked_loop")


@app.task
def own_executor() -> None:
    with ThreadPoolExecutor() as executor:
        executor.submit(hang, "own_executor")


@app.task
def shared_executor() -> None:
    shared.submit(hang, "shared_executor").result()


@app.task
def process_executor() -> None:
    with ProcessPoolExecutor(1, multiprocessing.get_context("spawn")) as executor:
        executor.submit(hang, "process_executor").result()


@app.task
def joined_thread() -> None:
    thread = threading.Thread(target=hang, args=("joined_thread",), daemon=False)
    thread.start()
    thread.join()


@app.task
def forgotten_thread() -> None:
    threading.Thread(target=hang, args=("forgotten_thread",), name="forgotten", daemon=False).start()


@app.task
def slow_thread() -> None:
    threading.Thread(target=outlast_the_program, daemon=False).start()
    Path("slow_thread").touch()


def outlast_the_program() -> None:
    threading.main_thread().join()
    time.sleep(0.6)
    os.write(1, b"thread\n")


if __name__ == "__main__":
    way, grace = sys.argv[1], timedelta(seconds=float(sys.argv[2]))
    atexit.register(print, "atexit")
    if way == "workers":
        with app.workers(8, grace=grace):
            threading.Thread(target=outlast_the_program).start()
            sys.stdin.read()
    else:
        if way == "run beside a thread":
            threading.Thread(target=outlast_the_program).start()
        app.run(8, grace=grace)
    os.write(1, b"returned\n")
    sys.exit(7)
