"""The Django example, with its server and a worker that is killed."""

import json
import os
import re
import subprocess
import sys
from contextlib import ExitStack, closing
from http.client import HTTPConnection
from pathlib import Path

import pytest

from dura import DurableEngine
from releases.manual.manuals import manuals
from support.processes import forked
from support.processes.waiting import wait_until
from support.stores.stores import rows

pytestmark = pytest.mark.slow

manual = manuals("examples/django_site/")


@pytest.mark.crash
def test_an_expense_is_paid_after_its_approval_although_the_worker_is_killed(examples: Path) -> None:
    site = examples / "django_site"
    store, log, payment = site / "site.db", site / "log", site / "payment-1.txt"

    def manage(*words: str) -> subprocess.Popen[bytes]:
        with log.open("a") as out:
            process = forked.Popen(
                [sys.executable, "-u", "manage.py", *words], cwd=site, stdout=out, stderr=out
            )
        stack.callback(process.wait)
        stack.callback(process.kill)
        return process

    def request(path: str, form: str | None = None, user: str = "ada") -> tuple[int, dict]:
        with closing(HTTPConnection("127.0.0.1", int(port), timeout=60)) as http:
            headers = {"Content-Type": "application/x-www-form-urlencoded", "Cookie": f"user={user}"}
            http.request("POST" if form else "GET", path, form, headers)
            response = http.getresponse()
            return response.status, {} if response.status == 404 else json.load(response)

    with ExitStack() as stack:
        assert manage("migrate").wait(60) == 0, log.read_text()
        manage("runserver", "--noreload", "127.0.0.1:0")
        worker = manage("dura", "worker")
        wait_until(lambda: re.search(r"127.0.0.1:\d+/", log.read_text()))
        [port] = re.findall(r"127.0.0.1:(\d+)/", log.read_text())

        assert request("/expenses/", "amount=120") == (201, {"id": 1})
        assert request("/expenses/", "amount=999", "bob") == (409, {"error": "over budget"})
        asking = {"status": "submitted", "task": "RUNNING", "questions": ["Pay this expense?"]}
        wait_until(lambda: request("/expenses/1/") == (200, asking))
        assert request("/expenses/1/", user="bob")[0] == 404
        assert request("/expenses/1/", "approved=yes", "bob")[0] == 404
        assert request("/expenses/1/", "approved=yes", "ada")[0] == 403

        os.mkfifo(payment)  # Nobody reads it, so the step that pays cannot end.
        assert request("/expenses/1/", "approved=yes", "fay")[0] == 200
        assert request("/expenses/1/", "approved=no", "fay")[0] == 409
        wait_until(lambda: rows(store, "SELECT 1 FROM checkpoints WHERE checkpoint_name = 'approve'"))
        worker.kill()
        worker.wait()
        payment.unlink()

        worker = manage("dura", "worker")
        wait_until(
            lambda: request("/expenses/1/")[1] == {"status": "paid", "task": "SUCCESSFUL", "questions": []}
        )
        worker.terminate()
        assert worker.wait(60) == 0

    assert payment.read_text() == "120 EUR to ada\n"
    assert re.findall(r"expense \d is (submitted|approved|paid)", log.read_text()) == [
        "submitted",
        "approved",
        "paid",
    ]
    assert "Traceback" not in log.read_text()
    assert rows(store, "SELECT task_name FROM tasks") == [("expenses.tasks.reimburse",)]
    with closing(DurableEngine(store, create=False)) as engine:
        assert engine.check() == ()
