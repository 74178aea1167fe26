"""Kills a worker at each point around the calls of a step with `once`. Run as a program.

    charge_once.py FOLDER ordinary|async STORE POINT...

The first call of each task charges and raises, and every question is answered with "again". The worker of task N is killed at point N,
and another one finishes the task. The file FOLDER/N tells what has happened.
"""

import multiprocessing
import os
import sys
from contextlib import suppress
from functools import wraps
from pathlib import Path

import dura.app.async_handler  # noqa: F401 - loaded once for all workers
from dura import AlreadyAnswered, AsyncContext, Dura, Step
from dura.app.execution.steps.steps import Steps
from dura.app.execution.steps.steps_in_doubt import permit_call
from dura.app.execution.waits.waits import Waits
from dura.store.claims import crash_blame
from support.processes.patching import replace_function
from support.processes.waiting import wait_until
from support.scenarios.kinds import task_of

# The run is resumed at once after each kill.
crash_blame._MAX_DOUBLINGS = 0

folder, kind, store, points = Path(sys.argv[1]), sys.argv[2], sys.argv[3], sys.argv[4:]


def work(number: int, *, dies: bool) -> None:
    (ledger := folder / str(number)).touch()

    def note(line: str) -> None:
        with ledger.open("a") as file:
            file.write(f"{line}\n")

    def calls() -> int:
        return ledger.read_text().splitlines().count("call")

    def point(name: str) -> None:
        if dies and points[number] == f"{name}, {calls()}":
            os.kill(os.getpid(), 9)

    def between_points(method):
        @wraps(method)
        def call(*args, **kwargs):
            point(f"before {method.__name__}")
            result = method(*args, **kwargs)
            point(f"after {method.__name__}")
            return result

        return call

    for owner, name in ((Steps, "begin_once"), (Steps, "postpone"), (Steps, "save_all"), (Waits, "_look")):
        setattr(owner, name, between_points(getattr(owner, name)))
    replace_function(permit_call, between_points(permit_call))

    def charge() -> str:
        note("call")
        point("in the call")
        if calls() == 1:
            raise TimeoutError("no answer")
        return "ch_1"

    app = Dura(store)

    @task_of(app, kind, name="order")
    async def order(ctx: AsyncContext) -> str:
        return await ctx.step(Step("charge", once=True), charge)

    def has_ended() -> bool:
        for question in app.engine.open_questions(handle.task_id):
            note(f"answer {question.event_name}")
            with suppress(AlreadyAnswered):  # A server may still be committing for the killed worker.
                app.answer(handle, "again", question=question)
        return handle.status() in ("completed", "failed")

    handle = order.options(key=str(number)).spawn()
    with app.workers(1):
        wait_until(has_ended)
    note(f"result {handle.result()}")


def is_killed(number: int, *, dies: bool) -> bool:
    # A fork is quicker, where there is one.
    starting = multiprocessing.get_context("spawn" if sys.platform == "win32" else "fork")
    worker = starting.Process(target=work, args=(number,), kwargs={"dies": dies})
    worker.start()
    worker.join()
    assert worker.exitcode in (0, 9, -9)
    return worker.exitcode != 0


if __name__ == "__main__":
    for number in range(len(points)):
        assert is_killed(number, dies=True), points[number]
        assert not is_killed(number, dies=False)
