"""Real processes meet accidents beside the file. Each spawn that was confirmed is stored, and finishes."""

import os
import shutil
import subprocess
import sys
from collections.abc import Callable
from contextlib import closing
from pathlib import Path
from typing import NamedTuple

import pytest

from dura import Dura
from support.processes import forked
from support.processes.waiting import kill, wait_until

pytestmark = [
    pytest.mark.crash,
    pytest.mark.slow,
    pytest.mark.skipif(sys.platform != "linux", reason="needs Linux's locks"),
]

PROGRAM = [sys.executable, str(Path(__file__).with_name("shopkeeper.py"))]
PIPES = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "stderr": subprocess.PIPE, "text": True}


class Shop:
    """A server with an open store, and scripts that come and go."""

    def __init__(self, path, server):
        self.path, self.server = path, server
        self.script = [*PROGRAM, str(path)]
        self.confirmed, self.log = [], ""

    def tell(self, line):
        print(line, file=self.server.stdin, flush=True)
        return self.server.stdout.readline()

    def server_spawns(self):
        return self._refusal(self.tell("spawn"))

    def script_spawns(self):
        start = forked.Popen if self.script[0] == sys.executable else subprocess.Popen
        printed, logged = start(self.script, **PIPES).communicate("spawn\nclose\n", timeout=60)
        self.log += logged
        return self._refusal(printed.splitlines()[0])

    def _refusal(self, line):
        if line.startswith("refused:"):
            assert "stop all programs" in line or "Mount the folder instead" in line
            return line
        self.confirmed.append(line.strip())
        return ""


def deleting(*suffixes, beside_workers=False):
    def cause(shop):
        if beside_workers:
            shop.tell("work")
        for suffix in suffixes:
            os.remove(f"{shop.path}{suffix}")

    return cause


def forking(way):
    def cause(shop):
        shop.tell(way)
        shop.server.wait(60)

    return cause


def hard_link(shop):
    shop.script[-1] = str(shop.path.parent.with_name("linked.db"))
    os.link(shop.path, shop.script[-1])


def mount(shop):
    if not shutil.which("unshare") or subprocess.run(["unshare", "-rm", "true"], check=False).returncode:
        pytest.skip("this system grants no mount namespace")
    (mounted := shop.path.parent.with_name("mounted file.db")).touch()
    line = 'mount --bind "$0" "$3" && exec "$@"'
    shop.script = ["unshare", "-rm", "sh", "-c", line, shop.path, *PROGRAM, mounted]


class Accident(NamedTuple):
    cause: Callable[[Shop], object]
    script_is_told: str = ""
    server_is_told: str = ""
    warning: str = ""


GONE = "deleted or replaced"
ACCIDENTS = {
    "none": Accident(lambda _: None),
    "archive": Accident(lambda shop: shop.tell("archive"), warning="releases SQLite's locks"),
    "second SQLite": Accident(lambda shop: shop.tell("report"), warning="releases SQLite's locks"),
    "deleted log": Accident(deleting("-wal"), GONE, GONE),
    "deleted index": Accident(deleting("-shm"), GONE, GONE),
    "deleted both": Accident(deleting("-wal", "-shm"), GONE, GONE),
    "deleted beside workers": Accident(deleting("-wal", "-shm", beside_workers=True), GONE, GONE, GONE),
    "hard link": Accident(hard_link, "hard-linked"),
    "mounted file": Accident(mount, "mounted without its folder"),
    "daemon": Accident(forking("daemonize")),
    "parent closes": Accident(forking("outlive_parent")),
}


@pytest.mark.parametrize("is_killed", [False, True], ids=["stopped", "killed"])
@pytest.mark.parametrize("accident", ACCIDENTS.values(), ids=ACCIDENTS)
def test_every_confirmed_task_finishes_after_a_restart(tmp_path, accident, is_killed):
    (tmp_path / "data").mkdir()
    path, log = tmp_path / "data" / "jobs.db", tmp_path / "log"
    with log.open("w") as file, forked.Popen([*PROGRAM, path], **PIPES | {"stderr": file}) as server:
        shop = Shop(path, server)
        assert not shop.server_spawns()
        accident.cause(shop)
        refusals = [(shop.script_spawns(), shop.server_spawns()) for _ in range(3)]

        def has_noticed():
            return accident.server_is_told in shop.server_spawns() and accident.warning in logged()

        def logged():
            return shop.log + log.read_text()

        wait_until(has_noticed)  # Not every write checks.
        if is_killed:
            kill(int(shop.tell("pid")))
        server.communicate(timeout=60)

    app = Dura(path)
    app.task(name="job")(lambda: None)
    with closing(app.engine) as engine:
        assert engine.check() == ()
        assert sum(engine.task_counts_by_state().values()) == len(set(shop.confirmed)) == len(shop.confirmed)
        with app.workers(1):
            wait_until(lambda: engine.task_counts_by_state() == {"completed": len(shop.confirmed)})
    for of_script, of_server in refusals:
        assert accident.script_is_told in of_script if accident.script_is_told else not of_script
        assert accident.server_is_told or not of_server
    assert accident.warning or not logged()


def test_processes_that_were_forked_without_hooks_draw_different_ids_and_tokens():
    program = """
import ctypes, os
from dura.base.ids import new_id
from dura.store.claims.claim_runs import token_step
for _ in range(3):
    if not ctypes.PyDLL(None).fork():
        print(new_id()[-15:], "-".join(str(token_step()) for _ in range(3)), flush=True)
        os._exit(0)
    os.wait()
"""
    assert len(set(subprocess.check_output([sys.executable, "-c", program]).split())) == 6
