"""Both layouts that the guide describes work, with workers in several processes."""

from __future__ import annotations

import subprocess
import sys
from contextlib import closing
from pathlib import Path

import pytest

from docs.pages import DOCS, ENVIRONMENT, blocks
from dura import DurableEngine
from support.waiting import wait_until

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
SHOWN = [block.text for block in blocks(DOCS / "howto" / "layout.md", "python")]
LAYOUTS = {
    "modules": [text for text in SHOWN if text.startswith("# shop/")],
    "factory": [FACTORY, WORKER_OF_FACTORY],
}


@pytest.mark.parametrize("layout", LAYOUTS)
def test_worker_finds_the_tasks(layout: str, tmp_path: Path) -> None:
    (tmp_path / "shop").mkdir()
    for text in LAYOUTS[layout]:
        (tmp_path / text.splitlines()[0].removeprefix("# ")).write_text(text)
    engine = DurableEngine(tmp_path / "chosen.db")
    engine.spawn_task(name="send_receipt", params={"number": "o1"})
    command = ["dura", "worker", "shop.worker:app", "--processes", "2"]
    environment = {**ENVIRONMENT, "SHOP_STORE": str(tmp_path / "chosen.db")}
    with subprocess.Popen(command, cwd=tmp_path, env=environment, stderr=subprocess.DEVNULL) as worker:
        try:
            wait_until(lambda: engine.task_counts_by_state() == {"completed": 1})
        finally:
            worker.terminate()
    assert worker.returncode == 0
    engine.close()


def test_the_processes_of_app_run_find_an_application_that_a_factory_has_made(tmp_path):
    (tmp_path / "shop").mkdir()
    factory, worker = LAYOUTS["factory"]
    (tmp_path / "shop" / "factory.py").write_text(factory)
    (tmp_path / "work.py").write_text(f"{worker}\nif __name__ == '__main__':\n    app.run(2, processes=2)\n")
    environment = {**ENVIRONMENT, "SHOP_STORE": str(tmp_path / "chosen.db")}
    with closing(DurableEngine(tmp_path / "chosen.db")) as engine:
        engine.spawn_task(name="send_receipt", params={"number": "o1"})
        with subprocess.Popen([sys.executable, "work.py"], cwd=tmp_path, env=environment) as program:
            try:
                wait_until(lambda: program.poll() or engine.task_counts_by_state() == {"completed": 1})
            finally:
                program.terminate()
        assert engine.task_counts_by_state() == {"completed": 1}
