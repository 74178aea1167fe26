"""A pool warns of the hooks that its supervised processes do not have."""

import pytest

from support.processes.waiting import ask_to_stop

PROGRAM = """
import logging
from dura import Dura

app = Dura("shop.db")

class Kept:
    def running(self, ctx):
        yield

class Lost(Kept): ...

app.hook(Kept())

@app.task
def pack(): ...

@app.task
async def ship(): ...

if __name__ == "__main__":
    logging.basicConfig(level=logging.INFO)
    app.hook(Lost())
    app.run(processes=2)
"""


@pytest.mark.slow
def test_a_hook_of_the_main_block_gives_one_warning_and_the_pool_runs(start, tmp_path):
    (tmp_path / "shop.py").write_text(PROGRAM)
    program = start("shop.py")
    program.wait_for("is ready", 2)
    ask_to_stop(program.process.pid)
    assert program.end() == 0
    assert program.log.count("the hook Lost will not be called") == 1
    assert "Kept" not in program.log
