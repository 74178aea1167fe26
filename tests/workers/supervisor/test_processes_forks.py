"""Programs that fork with an open engine, or end while threads wait for the lock. Each runs in its own process."""

import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from dura import DurableEngine
from support.processes.waiting import INTERRUPTED, OWN_CONSOLE, press_ctrl_c, wait_until
from support.stores.stores import Address, files_beside, plain
from workers.forks_and_libraries.forking_runs import PROGRAM, run

pytestmark = [pytest.mark.crash, pytest.mark.slow]

forks = pytest.mark.posix(reason="Windows has no fork")


@pytest.mark.parametrize(
    "what",
    [
        pytest.param("writers", id="while threads write"),
        pytest.param("at_once", id="from several threads at once"),
        pytest.param("pool", id="beside a pool"),
        pytest.param("methods", id="by multiprocessing in each of its ways"),
        pytest.param("forgotten", id="after dropping engines and monitors unclosed"),
    ],
)
@forks
def test_parent_and_forked_children_go_on_with_the_engine_and_lose_nothing(path: Address, what: str) -> None:
    sys.stdout.write(run(what, path))
    assert files_beside(path) == []


@forks
def test_an_update_that_forks_is_its_parents_to_finish(path: Address) -> None:
    run("inside", path)


@contextmanager
def waiting(path: Address) -> Iterator[subprocess.Popen[str]]:
    """A program three threads of which wait for a lock that is kept for as long as the block lasts."""
    DurableEngine(path).close()
    with plain(path) as other:
        other.execute("BEGIN IMMEDIATE")
        with subprocess.Popen(
            [sys.executable, str(PROGRAM), "end", str(path)],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            text=True,
            **OWN_CONSOLE,
        ) as program:
            try:
                assert program.stdout is not None
                assert program.stdout.readline() == "waiting\n"
                yield program
            finally:
                program.kill()
        other.execute("ROLLBACK")


def test_a_program_that_ends_does_not_wait_for_threads_that_wait_for_the_lock(path: Address) -> None:
    with waiting(path) as program:
        assert program.communicate("\n", timeout=60) == ("", "")
        assert program.returncode == 0
    engine = DurableEngine(path)
    assert not engine.has_state("n")
    assert engine.check() == ()
    engine.close()


def test_ctrl_c_ends_a_program_whose_threads_wait_for_the_lock(path: Address) -> None:
    with waiting(path) as program:
        press_ctrl_c(program.pid)
        _, said = program.communicate(timeout=60)
        assert program.returncode == INTERRUPTED
        assert said.strip().endswith("KeyboardInterrupt")


@forks
def test_a_child_that_outlives_its_parent_keeps_what_it_commits(path: Address, tmp_path: Path) -> None:
    """The parent's last close must not remove the write-ahead log under the child."""
    program = (
        "import os, sys, time\n"
        "from dura import DurableEngine\n"
        "engine = DurableEngine(sys.argv[1])\n"
        "engine.set_state(namespace='n', key='parent', value=1)\n"
        "if os.fork() == 0:\n"
        "    engine.set_state(namespace='n', key='early', value=1)\n"
        "    while not os.path.exists(sys.argv[2]):\n"
        "        time.sleep(0.01)\n"
        "    engine.set_state(namespace='n', key='late', value=1)\n"
        "    open(sys.argv[3], 'w').close()\n"
        "    os._exit(0)\n"
        "engine.set_state(namespace='n', key='parent', value=2)\n"
        "engine.close()\n"
    )
    gone, done = tmp_path / "gone", tmp_path / "done"
    subprocess.run([sys.executable, "-c", program, str(path), str(gone), str(done)], check=True, timeout=60)
    gone.touch()
    wait_until(done.exists)
    engine = DurableEngine(path)
    assert engine.list_state("n") == {"early": 1, "late": 1, "parent": 2}
    engine.close()
