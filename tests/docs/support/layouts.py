"""Runs the workers of a project whose files are in a package."""

import subprocess
from pathlib import Path

from docs.support.pages import ENVIRONMENT
from dura import DurableEngine
from support.processes.waiting import wait_until


def check_layout(files: list[str], folder: Path) -> None:
    """Save the files, whose first lines name them, and let workers in two processes run `send_receipt`."""
    (folder / "shop").mkdir()
    for text in files:
        (folder / text.splitlines()[0].removeprefix("# ")).write_text(text)
    engine = DurableEngine(folder / "chosen.db")
    engine.spawn_task(name="send_receipt", params={"number": "o1"})
    command = ["dura", "worker", "shop.worker:app", "--processes", "2"]
    environment = {**ENVIRONMENT, "SHOP_STORE": str(folder / "chosen.db")}
    with subprocess.Popen(command, cwd=folder, env=environment, stderr=subprocess.DEVNULL) as worker:
        try:
            wait_until(lambda: engine.task_counts_by_state() == {"completed": 1})
        finally:
            worker.terminate()
    assert worker.returncode == 0
    engine.close()
