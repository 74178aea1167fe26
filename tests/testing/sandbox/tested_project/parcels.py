"""Tasks whose every line the tests in `with_tools.py` execute, and only under `check_replay`."""

import asyncio

from dura import AsyncContext, Context, Dura, Step

app = Dura("parcels.db")
greeted = []


def weigh(grams: int) -> int:
    return grams // 1000


def price(kilos: int) -> int:
    return 3 * kilos


async def label(kilos: int) -> str:
    await asyncio.sleep(0)
    return f"{kilos} kg"


def stamp(kilos: int) -> str:
    return "heavy" * kilos


@app.task
def send(ctx: Context) -> int:
    kilos = ctx.step("weigh", weigh, 2000)
    ctx.sleep("night", "8h")
    return ctx.step(Step("price", timeout=60), price, kilos)


@app.task
async def pack(ctx: AsyncContext) -> list[str]:
    both = await asyncio.gather(ctx.step("label", label, 1), ctx.step("stamp", stamp, 1))
    return list(both)


@app.task
def greet(ctx: Context) -> None:
    ctx.sleep("first", 60)
    if not greeted:
        ctx.step("greet", greeted.append, 1)
