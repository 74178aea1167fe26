"""Kills the worker of a paid order before and after each of its commits. Run as a program.

    asking_order.py FOLDER ordinary|async STORE question|again|fail

An order meets an outage in its two children, asks, and gets an answer. The worker is killed on the way to the question, or
while it carries out the answer, and another one takes over. The file FOLDER/N is the ledger of the order whose worker was
killed at point N. The program ends with the first worker that comes through.
"""

import logging
import os
import signal
import sys
import traceback
from collections.abc import Callable
from datetime import UTC, datetime, timedelta
from functools import wraps
from itertools import count
from pathlib import Path
from typing import Any

sys.path.insert(0, str(Path(__file__).parents[2]))

import dura.app.async_handler  # noqa: F401 - loaded once for all workers
from dura import AsyncContext, Dura, DurableEngine, current_context
from dura.base.clock import FOREVER
from dura.store.claims import crash_blame
from support.processes.waiting import wait_until
from support.scenarios.kinds import task_of
from support.stores.stores import plain

# The run is resumed at once after each kill.
crash_blame._MAX_DOUBLINGS = 0

folder, kind, store, phase = Path(sys.argv[1]), *sys.argv[2:]
app = Dura(store, ask_before_undo=True, attempts=1)


def note(number: int, line: str) -> None:
    with (folder / str(number)).open("a") as file:
        file.write(f"{line}\n")


def book(number: int, entry: str) -> None:
    """Have an effect under an idempotency key, since a kill may repeat the call."""
    note(number, f"{entry} {current_context().step_key()}")


def send(number: int) -> None:
    if "answer" not in (folder / str(number)).read_text():
        raise ConnectionError("503")
    book(number, "ship")


@task_of(app, kind)
async def ship(ctx: AsyncContext, item: tuple[int, str]) -> None:
    await ctx.step("send", send, item[0])


@task_of(app, kind)
async def order(ctx: AsyncContext, number: int) -> None:
    await ctx.step("charge", book, number, "charge")
    ctx.on_failure("refund", book, number, "refund")
    await ctx.map("parcels", ship, [(number, "a"), (number, "b")])


def kill_at(point: int) -> None:
    """Let this process die at one of the points, of which each write has one before it and one after it."""
    points, backend = count(1), type(app.engine.database)

    def reach() -> None:
        if next(points) == point:
            os.kill(os.getpid(), signal.SIGKILL)

    def between_points(method: Callable[..., Any]) -> Callable[..., Any]:
        @wraps(method)
        def call(*args: Any, **kwargs: Any) -> Any:
            reach()
            result = method(*args, **kwargs)
            reach()
            return result

        return call

    backend.write = between_points(backend.write)


def open_store(day: int) -> None:
    now = datetime(2026, 1, 1, tzinfo=UTC) + timedelta(days=day)
    app.use(DurableEngine(store, clock=lambda: now, synchronous="NORMAL"))


def is_idle() -> bool:
    sql = "SELECT 1 FROM runs WHERE state IN ('pending', 'running') OR (state = 'sleeping' AND available_at < ?)"
    return not app.engine.database.read(lambda connection: connection.execute(sql, (FOREVER,)).fetchall())


def work() -> None:
    if not is_idle():
        with app.workers(1):
            wait_until(is_idle)


def answer(number: int) -> None:
    for question in app.engine.open_questions():
        note(number, "answer")
        app.answer(question.task_id, "fail" if phase == "fail" else "again", question=question)


def victim(number: int) -> None:
    open_store(day=2 * number)
    order.options(key=str(number)).spawn(number)
    if phase != "question":
        work()
        answer(number)
    kill_at(number)
    work()


def survivor(number: int) -> None:
    open_store(day=2 * number + 1)
    work()
    answer(number)
    work()
    note(number, order.options(key=str(number)).spawn(number).status())
    assert app.engine.check() == ()


def in_process(life: Callable[[int], None], number: int) -> int:
    """Return the exit code of a forked process that calls the function."""
    if os.fork() == 0:
        try:
            life(number)
        except BaseException:  # noqa: BLE001 - a fork must not return
            traceback.print_exc()
            os._exit(1)
        os._exit(0)
    return os.waitstatus_to_exitcode(os.wait()[1])


def main() -> None:
    logging.disable()
    app.handlers()
    for number in count(1):
        code = in_process(victim, number)
        assert code in (0, -signal.SIGKILL)
        with plain(store) as connection:  # A server may still be committing for the killed process.
            connection.execute("BEGIN IMMEDIATE")
        assert in_process(survivor, number) == 0
        if code == 0:
            return


if __name__ == "__main__":
    main()
