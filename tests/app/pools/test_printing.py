"""What a worker prints reaches a file before the worker is killed, and fails no task if nobody reads it."""

import os
import subprocess
import sys
from contextlib import closing
from pathlib import Path

import pytest

from dura import DurableEngine
from support.processes.waiting import ask_to_stop, wait_until

pytestmark = pytest.mark.slow

_SHOP = """
import os, sys
from dura import Dura

app = Dura("shop.db")

@app.task
def order() -> None:
    print("charging")
    open("printed", "w").close()

if __name__ == "__main__":
    handle = order.spawn()
    if sys.argv[1] == "beside":
        with app.workers(1):
            handle.result()
        sys.exit(sys.stdout.line_buffering)
    app.run(1, supervise=sys.argv[1] == "supervised")
"""


def start(folder: Path, how: str) -> subprocess.Popen[bytes]:
    (folder / "shop.py").write_text(_SHOP)
    variables = {name: value for name, value in os.environ.items() if name != "PYTHONUNBUFFERED"}
    with (folder / "out").open("w") as out:
        return subprocess.Popen([sys.executable, "shop.py", how], cwd=folder, env=variables, stdout=out)


@pytest.mark.parametrize(
    "how",
    ["alone", pytest.param("supervised", marks=pytest.mark.posix(reason="SIGTERM also stops the child"))],
)
def test_line_is_in_the_file_while_the_worker_runs(tmp_path: Path, how: str) -> None:
    with start(tmp_path, how) as worker:
        try:
            wait_until((tmp_path / "printed").exists)
            assert (tmp_path / "out").read_text() == "charging\n"
        finally:
            worker.terminate()


_NOISY = """
import sys
from dura import Dura

app, kept = Dura("shop.db"), sys.stdout

@app.task(attempts=1)
def mail() -> None:
    print("sent")
    print("x" * 1_000_000, file=kept)
    print("sent", file=sys.stderr)
    sys.stdout.buffer.write(b"sent")
    sys.stdout.flush()
"""


@pytest.mark.sqlite
@pytest.mark.parametrize(
    ("output", "python", "options"),
    [
        ("pipe", [], []),
        ("pipe", ["-u"], []),
        ("pipe", [], ["--supervise"]),
        pytest.param("terminal", [], [], marks=pytest.mark.posix(reason="it needs a pseudo-terminal")),
    ],
    ids=str,
)
def test_task_completes_although_the_output_has_closed(tmp_path, monkeypatch, output, python, options):
    monkeypatch.delenv("PYTHONUNBUFFERED", raising=False)
    (tmp_path / "shop.py").write_text(_NOISY)
    reader, writer = os.pipe() if output == "pipe" else os.openpty()
    command = [sys.executable, *python, "-m", "dura", "worker", "shop", *options]
    with (
        closing(DurableEngine(tmp_path / "shop.db")) as engine,
        subprocess.Popen(command, cwd=tmp_path, stdout=writer, stderr=writer) as worker,
    ):
        try:
            os.close(writer)
            os.close(reader)
            task = engine.spawn_task(name="mail", params={})
            wait_until(lambda: engine.get_task(task.task_id).state in ("completed", "failed"))
        finally:
            ask_to_stop(worker.pid)
        assert (engine.get_task(task.task_id).state, worker.wait(60)) == ("completed", 0)


def test_web_server_keeps_its_standard_output_as_it_is(tmp_path: Path) -> None:
    with start(tmp_path, "beside") as server:
        assert server.wait() == 0
    assert (tmp_path / "out").read_text() == "charging\n"
