"""What a worker prints reaches a file before the worker is killed."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from support.processes.waiting import wait_until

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


def test_web_server_keeps_its_standard_output_as_it_is(tmp_path: Path) -> None:
    with start(tmp_path, "beside") as server:
        assert server.wait() == 0
    assert (tmp_path / "out").read_text() == "charging\n"
