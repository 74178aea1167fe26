"""What works differently on Windows than on Linux, and has to come out the same."""

import asyncio
import os
import socket
import sqlite3
import subprocess
import sys
import threading
from contextlib import closing
from datetime import timedelta
from pathlib import Path

import pytest

from dura import AsyncContext, Context, Cron, Dura, Step
from dura.testing import Sandbox
from dura.timing.zones import zone_name
from dura.values.codecs.builder import codec_of
from support.processes.waiting import OWN_CONSOLE, press_ctrl_c
from support.stores.stores import Address

pytestmark = [pytest.mark.sqlite, pytest.mark.windows]


def run_program(program: str, *arguments: object, **variables: str) -> list[str]:
    command = [sys.executable, "-c", program, *map(str, arguments)]
    done = subprocess.run(command, capture_output=True, text=True, timeout=120, env=os.environ | variables)
    assert (done.returncode, done.stderr) == (0, "")
    return done.stdout.splitlines()


KILLED_AFTER_A_PROGRAM = """
import asyncio, os, sys
from dura import AsyncContext, Dura

app = Dura(sys.argv[1])

async def shout(word):
    program = await asyncio.create_subprocess_exec(
        sys.executable, "-I", "-S", "-c", "print(input().upper())", stdin=asyncio.subprocess.PIPE, stdout=asyncio.subprocess.PIPE
    )
    return (await program.communicate(word.encode()))[0].decode().strip()

@app.task
async def job(ctx: AsyncContext) -> str:
    first = await ctx.step("first", shout, sys.argv[2])
    if sys.argv[2] == "dies":
        os.kill(os.getpid(), 9)
    return first + " " + await ctx.step("second", shout, sys.argv[2])

with app.workers(1):
    print(job.options(key="one").spawn().result(timeout=60))
"""


@pytest.mark.crash
def test_async_steps_run_programs_before_and_after_a_kill(ready_file: Address) -> None:
    command = [sys.executable, "-c", KILLED_AFTER_A_PROGRAM, str(ready_file)]
    assert abs(subprocess.run([*command, "dies"], timeout=120).returncode) == 9
    assert subprocess.check_output([*command, "lives"], timeout=120).split() == [b"DIES", b"LIVES"]


def test_an_async_step_waits_for_more_than_512_sockets(app: Dura) -> None:
    async def listen() -> int:
        loop, sockets = asyncio.get_running_loop(), []
        try:
            for _ in range(520):
                sockets.append(each := socket.socket(type=socket.SOCK_DGRAM))
                each.bind(("127.0.0.1", 0))
                each.setblocking(False)
            reads = [loop.create_task(loop.sock_recv(each, 1)) for each in sockets]
            await asyncio.sleep(0)
            for each in sockets:
                each.sendto(b"x", each.getsockname())
            return len(b"".join(await asyncio.gather(*reads)))
        finally:
            for each in sockets:
                each.close()

    @app.task
    async def job(ctx: AsyncContext) -> int:
        return await ctx.step("listen", listen)

    assert job.spawn().result() == 520


WITH_A_READER = """
import asyncio, socket, sys, warnings
from dura import Dura

app = Dura(sys.argv[1])

@app.task
async def read() -> str:
    loop, ready = asyncio.get_running_loop(), asyncio.Event()
    near, far = socket.socketpair()
    with near, far:
        loop.add_reader(near, ready.set)
        far.send(b"x")
        await ready.wait()
        loop.remove_reader(near)
        return near.recv(1).decode()

if sys.platform == "win32":
    warnings.simplefilter("ignore", DeprecationWarning)
    asyncio.set_event_loop_policy(asyncio.WindowsSelectorEventLoopPolicy())
with app.workers(1):
    print(read.spawn().result(timeout=60))
"""


def test_a_program_that_asks_for_a_selector_loop_as_psycopg_advises_gets_one(ready_file: Address) -> None:
    assert run_program(WITH_A_READER, ready_file) == ["x"]


WAITING = """
import sys, threading, time
from dura import Dura

app = Dura(sys.argv[1])

@app.task
def hang() -> None:
    main = threading.main_thread().ident
    while sys._current_frames()[main].f_code.co_name != "wait" or not waits:
        time.sleep(0.01)
    print("waits", flush=True)
    released.wait()

waits, released, handle = False, threading.Event(), hang.spawn()
import dura.app.client.wait_for_result
dura.app.client.wait_for_result._HINT_SECONDS = 3600
with app.workers(1):
    try:
        waits = True
        handle.result(timeout=100 * 86_400)
    except KeyboardInterrupt:
        print("interrupted")
    finally:
        released.set()
"""


def test_ctrl_c_interrupts_the_wait_for_a_result(ready_file: Address) -> None:
    command = [sys.executable, "-c", WAITING, str(ready_file)]
    streams = {"stdin": subprocess.DEVNULL, "stdout": subprocess.PIPE, "stderr": subprocess.DEVNULL}
    with subprocess.Popen(command, text=True, **streams, **OWN_CONSOLE) as program:
        try:
            assert program.stdout.readline() == "waits\n"
            press_ctrl_c(program.pid)
            assert program.communicate(timeout=60)[0] == "interrupted\n"
        finally:
            program.kill()


def test_a_step_may_have_a_timeout_of_more_than_49_days(app: Dura) -> None:
    def timer_lives() -> bool:
        [timer] = [each for each in set(threading.enumerate()) - before if isinstance(each, threading.Timer)]
        timer.join(0.05)
        return timer.is_alive()

    @app.task
    def job(ctx: Context) -> bool:
        return ctx.step(Step("long", timeout=timedelta(days=100)), timer_lives)

    before = set(threading.enumerate())
    assert job.spawn().result() is True


@pytest.mark.parametrize("written", ["Europe/Berlin", "europe/berlin", "Europe/BERLIN"])
def test_a_zone_is_stored_by_the_name_that_all_systems_know(written: str) -> None:
    assert zone_name(written) == "Europe/Berlin"


def test_a_schedule_follows_summer_time(app: Dura, sandbox: Sandbox, done: list[object]) -> None:
    @app.task
    def report(ctx: Context) -> None:
        done.append(f"{ctx.scheduled_for.timestamp() % 86_400 / 3600:g}")

    app.schedule("report", Cron("0 12 1 1,7 *", tz="Europe/Berlin"), report)
    sandbox.add(app)
    sandbox.advance(days=200)
    assert done == ["11", "10"]


SHOWING = """
from datetime import UTC, datetime
from dura.base.text.display_zone import as_typed, date_and_time, show_local

show_local(True)
for moment in (1969, 1, 1), (2026, 7, 1), (4000, 1, 1):
    print(date_and_time(datetime(*moment, tzinfo=UTC)))
for typed in (1969, 1, 1), (2026, 3, 29, 2, 30), (2026, 10, 25, 2, 30):
    try:
        print(as_typed(datetime(*typed)))
    except ValueError as error:
        print(str(error)[20:28])
"""


def test_times_are_shown_and_read_in_the_zone_that_tz_names() -> None:
    assert run_program(SHOWING, TZ="Europe/Berlin") == [
        "1969-01-01 01:00:00 CET",
        "2026-07-01 02:00:00 CEST",
        "4000-01-01 01:00:00 CET",
        "1969-01-01 00:00:00+01:00",
        "does not",
        "can mean",
    ]


def test_the_machine_s_zone_reaches_before_1970_and_after_3000() -> None:
    shown = run_program(SHOWING, TZ="JST-9")
    assert [each[:19] for each in shown[:3]] == [
        f"{day} 09:00:00" for day in ("1969-01-01", "2026-07-01", "4000-01-01")
    ]
    assert shown[3] == "1969-01-01 00:00:00+09:00"


def test_a_path_is_stored_with_slashes() -> None:
    codec, path = codec_of(Path), Path("reports", "may 2026.csv")
    assert codec.dump(path) == "reports/may 2026.csv"
    for each in path, path.absolute():
        assert codec.load(codec.dump(each)) == each


def test_the_sandbox_removes_its_files() -> None:
    with Sandbox():
        app, threads = Dura("app.db"), []

        def publish(ctx: AsyncContext) -> str:
            threads.append(threading.current_thread())
            ctx.publish("item")
            return app.engine.get_task(ctx.task_id).state

        @app.task
        async def job(ctx: AsyncContext) -> str:
            return await ctx.step("publish", lambda: publish(ctx))

        assert job.spawn().result() == "running"
        threads[0].join()
        folder = Path(app.engine.db_path).parent
    assert not folder.exists()


def test_the_sandbox_ends_though_the_test_has_left_a_connection_open() -> None:
    with Sandbox() as sandbox:
        own = sqlite3.connect(Dura("app.db").engine.db_path)
        own.execute("SELECT count(*) FROM tasks").fetchall()
    with closing(own):
        assert own.execute("SELECT 1").fetchone() == (1,)
    sandbox._folder.cleanup()
