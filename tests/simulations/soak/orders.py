"""Orders with steps of every kind. Run as a program, it works on them: `orders.py STORE FOLDER`.

Each effect is a line of the file `effects`: the task, the effect, and the process.
"""

import os
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from dura import Context, Dura, GiveUp, RetryAfter, StepFailed, TaskFailed


def make_app(store: Path | str, folder: Path) -> Dura:
    app = Dura(store)

    def note(task_id: str, effect: str) -> None:
        with (folder / "effects").open("a") as effects:
            effects.write(f"{task_id} {effect} {os.getpid()}\n")

    def reserve(task_id: str, number: int) -> None:
        if number % 4 == 0:
            raise GiveUp("sold out")
        if os.urandom(1) < b"\x20":
            raise RetryAfter(0.01)
        note(task_id, "reserve")

    @app.task
    def parcel(ctx: Context, number: int) -> int:
        ctx.step("pack", note, ctx.task_id, "pack")
        if number % 7 == 0:
            raise GiveUp("too heavy")
        return number

    @app.task
    def order(ctx: Context, number: int) -> int:
        ctx.on_failure("refund", note, ctx.task_id, "refund")
        ctx.step("charge", note, ctx.task_id, "charge")
        with ThreadPoolExecutor(2) as pool:
            list(pool.map(lambda item: ctx.step(item, note, ctx.task_id, item), ["first", "second"]))
        ctx.sleep("pause", 0.01)
        try:
            ctx.step("reserve", reserve, ctx.task_id, number)
        except StepFailed:
            ctx.step("instead", note, ctx.task_id, "instead")
        try:
            return parcel.spawn(number).result()
        except TaskFailed:
            if number % 2:
                raise
        return -1

    return app


if __name__ == "__main__":
    # Longer than any pause of a busy machine: nobody else takes the runs of a process that lives.
    make_app(sys.argv[1], Path(sys.argv[2])).run(workers=3, lease=3600)
