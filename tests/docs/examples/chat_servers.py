"""Starts `examples/chat` again and again, on one listening socket. Each server is a fork, because the libraries take seconds to load.

Usage: chat_servers.py EXAMPLE STORE SOCKET. A line of input with a number n starts a server whose model or tool hangs in its nth
pause; with 0, in none.
"""

# ruff: noqa: T201 - the test reads the output

import asyncio
import gc
import importlib
import itertools
import os
import runpy
import sys
from pathlib import Path

import fastapi
import uvicorn

EXAMPLE = Path(sys.argv.pop(1))


def serve(descriptor: int, hang_at: int) -> None:
    pauses, run = itertools.count(1), uvicorn.run

    async def pause(_seconds: float) -> None:
        if next(pauses) == hang_at:
            print("hangs", flush=True)
            await asyncio.Event().wait()

    def run_on_socket(web: fastapi.FastAPI) -> None:
        app = sys.modules["__main__"].app
        web.get("/readers")(lambda: sum(map(len, app.endings._waiting.copy().values())))
        run(web, fd=descriptor, access_log=False)

    shop.sleep, uvicorn.run = pause, run_on_socket
    print("started", os.getpid(), flush=True)
    runpy.run_path(str(EXAMPLE / "chat.py"), run_name="__main__")


sys.path.insert(0, str(EXAMPLE))
import shop  # noqa: E402

for name in ("sse_starlette", "dura.contrib.pydantic_ai", "dura.workers"):
    importlib.import_module(name)
gc.freeze()

for line in sys.stdin:
    if os.fork() == 0:
        serve(int(sys.argv.pop()), int(line))
        break
    print("ended", os.waitstatus_to_exitcode(os.wait()[1]), flush=True)
