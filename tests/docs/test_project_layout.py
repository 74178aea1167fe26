"""The factory that the guide to a project's layout describes works, with workers in several processes."""

import subprocess
import sys
from contextlib import closing

import pytest

from docs.support.layouts import check_layout
from docs.support.pages import ENVIRONMENT
from dura import DurableEngine
from support.processes.waiting import wait_until

pytestmark = pytest.mark.slow

FACTORY = """# shop/factory.py
from dura import Dura

def send_receipt(number: str) -> str:
    return f"sent the receipt for {number}"

def create_app(store: str) -> Dura:
    app = Dura(store)
    app.task(send_receipt)
    return app
"""
WORKER_OF_FACTORY = """# shop/worker.py
import os
from shop.factory import create_app

app = create_app(os.environ["SHOP_STORE"])
"""


def test_worker_finds_the_tasks_of_a_factory(tmp_path):
    check_layout([FACTORY, WORKER_OF_FACTORY], tmp_path)


def test_the_processes_of_app_run_find_an_application_that_a_factory_has_made(tmp_path):
    (tmp_path / "shop").mkdir()
    (tmp_path / "shop" / "factory.py").write_text(FACTORY)
    (tmp_path / "work.py").write_text(
        f"{WORKER_OF_FACTORY}\nif __name__ == '__main__':\n    app.run(2, processes=2)\n"
    )
    environment = {**ENVIRONMENT, "SHOP_STORE": str(tmp_path / "chosen.db")}
    with closing(DurableEngine(tmp_path / "chosen.db")) as engine:
        engine.spawn_task(name="send_receipt", params={"number": "o1"})
        with subprocess.Popen([sys.executable, "work.py"], cwd=tmp_path, env=environment) as program:
            try:
                wait_until(lambda: program.poll() or engine.task_counts_by_state() == {"completed": 1})
            finally:
                program.terminate()
        assert engine.task_counts_by_state() == {"completed": 1}
