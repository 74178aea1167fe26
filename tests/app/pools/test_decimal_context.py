"""A task computes with the decimal context of the code that has started its pool, wherever it runs."""

import asyncio
import decimal
import subprocess
import sys

import pytest

from dura import AsyncContext, Dura
from dura.testing import Sandbox
from support.scenarios.kinds import both_kinds, task_of

SUPERVISED = """
import decimal, os, signal, threading, dura

app = dura.Dura("shop.db")

@app.task
def rounding() -> str:
    return decimal.getcontext().rounding

def report():
    print(rounding.spawn().result(120), flush=True)
    os.kill(os.getpid(), signal.SIGTERM)

if __name__ == "__main__":
    decimal.getcontext().rounding = decimal.ROUND_HALF_UP
    threading.Thread(target=report).start()
    app.run(2, processes=2)
"""


def rounding():
    return decimal.getcontext().rounding


@both_kinds
@pytest.mark.parametrize("way", ["sandbox", "workers", "aworkers"])
def test_each_run_gets_a_copy_of_the_context(tmp_path, kind, way):
    app = Dura(tmp_path / "shop.db")

    @task_of(app, kind)
    async def price(ctx: AsyncContext) -> list[str]:
        seen = [rounding(), await ctx.step("round", rounding)]
        decimal.getcontext().rounding = decimal.ROUND_DOWN
        return seen

    async def on_loop():
        async with app.aworkers(1):
            return [await (await price.aspawn()).aresult(120) for _ in range(2)]

    with decimal.localcontext(rounding=decimal.ROUND_HALF_UP):
        if way == "aworkers":
            results = asyncio.run(on_loop())
        else:
            with Sandbox() if way == "sandbox" else app.workers(1):
                results = [price.spawn().result(120) for _ in range(2)]
        assert rounding() == decimal.ROUND_HALF_UP
    app.engine.close()
    assert results == [[decimal.ROUND_HALF_UP] * 2] * 2


@pytest.mark.posix(reason="the program stops itself with SIGTERM")
def test_a_supervised_process_gets_the_context_of_its_supervisor(tmp_path):
    (tmp_path / "shop.py").write_text(SUPERVISED, "utf-8")
    done = subprocess.run(
        [sys.executable, "shop.py"], cwd=tmp_path, capture_output=True, text=True, timeout=600
    )
    assert done.stdout.split() == [decimal.ROUND_HALF_UP], done.stderr
