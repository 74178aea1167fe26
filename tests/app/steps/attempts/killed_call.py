"""A task with two parallel steps. As a program, it is killed in one of them once the other has failed."""

import asyncio
import os
import sys
from datetime import datetime

from dura import AsyncContext, DurableEngine, Step
from support.processes.waiting import wait_until
from support.scenarios import stalled


def pack() -> None:
    if __name__ == "__main__":
        wait_until(lambda: engine.database.read(lambda db: db.execute("SELECT 1 FROM dura_calls").fetchone()))
        os.kill(os.getpid(), 9)


async def order(ctx: AsyncContext) -> None:
    pay = ctx.step(Step("pay", attempts=2), stalled.throw, OSError(f"refused in {__name__}"))
    await asyncio.gather(pay, ctx.step("pack", pack), return_exceptions=True)


if __name__ == "__main__":
    engine = DurableEngine(sys.argv[1], clock=lambda: datetime.fromisoformat(sys.argv[2]))
    stalled.begin(engine, order)
