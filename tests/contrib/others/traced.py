"""A traced order, whose worker is killed inside a step the first time. Run as a program: traced.py FOLDER STORE."""

import os
import signal
import sys
from pathlib import Path

from opentelemetry import trace
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import ConsoleSpanExporter, SimpleSpanProcessor

from dura import AsyncContext, Context, Dura
from dura.contrib.opentelemetry import Tracing
from dura.store.claims import crash_blame

crash_blame._MAX_DOUBLINGS = 0  # The run is resumed at once after each kill.

folder, app = Path(sys.argv[1]), Dura(sys.argv[2])
app.hook(Tracing())


def die_once() -> None:
    if not (mark := folder / "died").exists():
        mark.touch()
        os.kill(os.getpid(), signal.SIGKILL)


@app.task
async def ship(ctx: AsyncContext) -> None:
    await ctx.step("label", str)


@app.task
def order(ctx: Context) -> None:
    ctx.step("charge", str)
    shipment = ship.spawn()
    ctx.step("pack", die_once)
    shipment.result()


with (folder / "spans").open("a") as file:
    provider = TracerProvider()
    exporter = ConsoleSpanExporter(out=file, formatter=lambda span: span.to_json(indent=None) + "\n")
    provider.add_span_processor(SimpleSpanProcessor(exporter))
    trace.set_tracer_provider(provider)
    with trace.get_tracer("shop").start_as_current_span("request"):
        placed = order.options(key="o1").spawn()
    with app.workers(1):
        placed.result(timeout=60)
