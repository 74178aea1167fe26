"""The web application of the documentation works with workers in its process, and with workers in another one."""

from __future__ import annotations

import subprocess
from pathlib import Path

import pytest

from docs.pages import DOCS, ENVIRONMENT, blocks
from docs.test_programs import run_pytest
from dura import DurableEngine
from support.waiting import wait_until

pytestmark = pytest.mark.slow

IN_THE_SERVER = """
import time
from fastapi.testclient import TestClient
from web import web

def state(client, task_id, wanted):
    give_up = time.monotonic() + 60
    while (shown := client.get(f"/reports/{task_id}").json())["state"] != wanted:
        assert time.monotonic() < give_up, shown
        time.sleep(0.01)
    return shown

def test_workers_run_while_the_server_does():
    with TestClient(web) as client:
        ordered = client.post("/reports/may").json()["id"]
        state(client, ordered, "sleeping")
        [question] = client.get("/questions").json()
        answer = {"seen": question["event_name"], "yes": True, "user": "ada"}
        assert client.post(f"/questions/{ordered}", params=answer).status_code == 200
        assert state(client, ordered, "completed")["result"] == "may: 3 orders"
"""

ORDER = "from tasks import report; report.spawn('may')"


def save(folder: Path) -> None:
    for block in blocks(DOCS / "howto" / "web-application.md", "python"):
        if block.saved_as in ("tasks.py", "web.py"):
            (folder / block.saved_as).write_text(block.text)


def test_workers_in_the_server_s_process(tmp_path: Path) -> None:
    save(tmp_path)
    (tmp_path / "test_server.py").write_text(IN_THE_SERVER)
    run_pytest(tmp_path)


def test_workers_in_another_process(tmp_path: Path) -> None:
    save(tmp_path)
    engine = DurableEngine(tmp_path / "shop.db")
    command = ["dura", "worker", "tasks:app", "--workers", "4"]
    with subprocess.Popen(command, cwd=tmp_path, env=ENVIRONMENT, stderr=subprocess.DEVNULL) as worker:
        try:
            subprocess.run(["python", "-c", ORDER], cwd=tmp_path, env=ENVIRONMENT, check=True)
            wait_until(lambda: engine.task_counts_by_state() == {"sleeping": 1})
        finally:
            worker.terminate()
    assert worker.returncode == 0
    engine.close()
