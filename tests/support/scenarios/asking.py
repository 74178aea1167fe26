"""Tasks that ask questions, and other tasks that only functions with a context can have."""

import asyncio
from dataclasses import dataclass
from typing import Any, Literal

from dura import AsyncContext, Context, Dura, GiveUp, Step, StepFailed
from dura.app.task import Task

app = Dura("shop.db")


@dataclass
class Booking:
    """What a form asks for."""

    hotel: str
    nights: int = 2
    late: bool = False


def charge(order: str) -> str:
    """Take the money."""
    return f"ch_{order}"


def refuse(*_: Any) -> None:
    """Fail for good."""
    raise GiveUp("no money")


@app.task
def ship(ctx: Context, order: str) -> bool:
    """Ask for yes or no."""
    paid = ctx.step("charge", charge, order)
    ctx.on_failure("refund", charge, paid)
    return ctx.ask(
        "ship", f"Ship order {order}?", details={"paid": paid, "password": "tulip"}, to="ann", timeout=3600
    )


@app.task
def paint(ctx: Context) -> str:
    """Ask for a choice."""
    return ctx.ask("colour", "Which colour?", Literal["red", "green"])


@app.task
def travel(ctx: Context) -> Booking:
    """Ask for a form."""
    return ctx.ask("book", "Which hotel?", Booking)


@app.task
def think(ctx: Context) -> Any:
    """Ask for anything."""
    return ctx.ask("idea", "What next?", Any)


@app.task
def count(ctx: Context) -> int:
    """Ask for a number."""
    return ctx.ask("how many", "How many?", int)


@app.task
def wait(ctx: Context) -> Any:
    """Wait for an event of the application."""
    return ctx.wait_for_event("go:1")


@app.task
def fail(ctx: Context) -> None:
    """Have a step that fails for good, then wait."""
    try:
        ctx.step(Step("pay", attempts=1), refuse)
    except StepFailed:
        ctx.ask("retry", "Without money?")


@app.task
def buy(ctx: Context) -> None:
    """Wait for the end of another task."""
    ship.spawn("o9").result()


@app.task
async def survey(ctx: AsyncContext) -> tuple[bool, bool]:
    """Ask two questions at once."""
    return await asyncio.gather(ctx.ask("tea", "Tea?"), ctx.ask("milk", "Milk?"))


Asks = Task[..., Any, Any]
