"""Programs that steps start: they end with their supervised process, keep the terminal, and may die of the pool's stop signal."""

import os
import signal
import sys
from collections.abc import Callable, Iterator
from contextlib import suppress
from pathlib import Path

import pytest

from dura import DurableEngine
from support.processes.waiting import (
    kill,
    press_ctrl_c,
    wait_until,
)
from support.stores.stores import rows
from workers.handlers.program import Ledger, Program, exists

pytestmark = [
    pytest.mark.sqlite,
    pytest.mark.slow,
    pytest.mark.skipif(sys.platform == "darwin", reason="macOS has neither /proc nor jobs"),
]

CONVERTING = str(Path(__file__).with_name("converting.py"))

STOP = signal.SIGINT if sys.platform == "win32" else signal.SIGTERM
"""A signal that reaches the programs too."""

Start = Callable[..., Program]


@pytest.fixture
def films(tmp_path: Path, ledger: Ledger) -> Iterator[DurableEngine]:
    engine = DurableEngine(tmp_path / "store.db", synchronous="NORMAL")
    yield engine
    engine.close()
    for pid in filter(exists, ledger.pids("detached") + ledger.pids("program")):
        with suppress(OSError):
            kill(pid)


def spawn(films: DurableEngine, *names: str) -> list[str]:
    return [films.spawn_task(name=name, params={}).task_id for name in names]


def all_end(pids: list[int]) -> None:
    wait_until(lambda: not any(map(exists, pids)))


def start_both(start: Start, terminal: str | None = None) -> Program:
    """A pool whose two processes are ready."""
    pool = start(CONVERTING, "2", terminal=terminal)
    pool.wait_for("is ready", 2)
    return pool


def were_handed_back(films: DurableEngine) -> bool:
    """Whether no failure has left a trace. A process that had not begun to drain may have completed a task since."""
    states = {state for (state,) in rows(films.db_path, "SELECT state FROM runs")}
    return states <= {"pending", "completed"} and not rows(films.db_path, "SELECT * FROM dura_failed_calls")


@pytest.mark.parametrize(
    "killed",
    [
        "process",
        "parent and process",
        pytest.param("group", marks=pytest.mark.posix(reason="Windows cannot kill a group")),
    ],
)
def test_programs_end_with_their_process_unless_they_are_detached(
    films: DurableEngine, start: Start, ledger: Ledger, killed: str
) -> None:
    spawn(films, "family")
    pool = start(CONVERTING, "2")
    ledger.wait_for("program", 5)
    if killed == "group":
        os.killpg(pool.process.pid, signal.SIGKILL)
    else:
        if killed == "parent and process":
            pool.process.kill()
        kill(ledger.wait_for("worker"))
    all_end(ledger.pids("program"))
    assert exists(ledger.wait_for("detached"))


@pytest.mark.parametrize("processes", ["1", "2"])
def test_steps_that_fail_of_the_stop_signal_are_handed_back(
    films: DurableEngine, start: Start, ledger: Ledger, processes: str
) -> None:
    spawn(films, "film", "async_film", "plain_film", "checked_film")
    pool = start(CONVERTING, processes)
    ledger.wait_for("program", 4)
    ledger.go()
    pool.signal_all(STOP)
    assert pool.end() == 0
    assert were_handed_back(films), pool.log
    assert "undone" not in ledger.lines()
    assert (
        sorted(ledger.pids("closed"))
        == sorted(set(ledger.pids("opened")))
        == sorted(ledger.pids("opened"))
        != []
    )


@pytest.mark.posix(reason="Windows has no SIGKILL")
def test_a_program_that_is_killed_during_a_stop_fails_its_step(
    films: DurableEngine, start: Start, ledger: Ledger
) -> None:
    tasks = spawn(films, "checked_film", "wrapped_film", "plain_checked_film", "async_checked_film")
    pool = start(CONVERTING, "1")
    ledger.wait_for("program", 4)
    pool.process.terminate()
    pool.wait_for("shutting down, ")
    for program in ledger.pids("program"):
        kill(program)
    assert pool.end() == 0
    assert [films.get_task(task).state for task in tasks] == ["failed"] * 4, pool.log


def test_workers_in_a_block_hand_back_a_step_whose_program_died_of_ctrl_c(
    films: DurableEngine, start: Start, ledger: Ledger
) -> None:
    spawn(films, "checked_film")
    pool = start(CONVERTING, "block")
    ledger.wait_for("program")
    press_ctrl_c(pool.process.pid)
    assert pool.end() == 0
    assert were_handed_back(films), pool.log


def test_a_pause_that_a_task_asks_for_after_the_stop_signal_is_kept(
    films: DurableEngine, start: Start, ledger: Ledger
) -> None:
    [task] = spawn(films, "postponed_film")
    pool = start(CONVERTING, "1")
    ledger.wait_for("program")
    pool.signal_all(STOP)
    assert pool.end() == 0
    assert films.get_task(task).state == "sleeping", pool.log


def test_step_with_once_asks_after_the_stop_signal(
    films: DurableEngine, start: Start, ledger: Ledger
) -> None:
    spawn(films, "film_once")
    pool = start(CONVERTING, "1")
    ledger.wait_for("program")
    pool.signal_all(STOP)
    assert pool.end() == 0
    start(CONVERTING, "1")
    wait_until(films.open_questions)
    assert ledger.lines() == ["program"]


@pytest.mark.posix(reason="Windows cannot tell that all programs of a process have ended")
def test_failures_count_without_a_signal_and_without_a_program(
    films: DurableEngine, start: Start, ledger: Ledger
) -> None:
    converting, waiting = spawn(films, "plain_film", "fail_later")
    pool = start(CONVERTING, "1")
    ledger.wait_for("waiting")
    kill(ledger.wait_for("program"))
    wait_until(lambda: films.get_task(converting).state == "failed")
    pool.signal_all(STOP)
    pool.wait_for("shutting down, ")
    ledger.go()
    assert pool.end() == 0
    assert films.get_task(waiting).state == "failed"


@pytest.mark.posix(reason="it needs a pseudo-terminal")
def test_programs_and_the_debugger_use_the_terminal_and_its_keys_reach_them(
    films: DurableEngine, start: Start, ledger: Ledger
) -> None:
    import termios

    keyboard, terminal = os.openpty()
    try:
        modes = termios.tcgetattr(terminal)
        modes[3] |= termios.TOSTOP
        termios.tcsetattr(terminal, termios.TCSANOW, modes)
        pool = start_both(start, os.ttyname(terminal))
        [talking] = spawn(films, "talk")
        os.write(keyboard, b"hello\n")
        ledger.wait_for("debugging")
        os.write(keyboard, b"continue\n")
        wait_until(lambda: films.get_task(talking).state == "completed")
        assert ledger.lines() == ["hello", "debugging", "continued"]

        [stubborn] = spawn(films, "stubborn")
        program = ledger.wait_for("program")
        assert os.getpgid(program) == os.tcgetpgrp(keyboard)
        os.write(keyboard, b"\x03")
        pool.wait_for("shutting down, ")
        assert exists(program)
        os.write(keyboard, b"\x03")
        assert pool.end() == 128 + signal.SIGINT
        assert not exists(program)
        assert rows(films.db_path, f"SELECT state FROM runs WHERE task_id = '{stubborn}'") == [("pending",)]
    finally:
        os.close(keyboard)
        os.close(terminal)


def test_a_failure_during_a_drain_counts_if_no_program_was_ever_started(
    films: DurableEngine, start: Start, ledger: Ledger
) -> None:
    [waiting] = spawn(films, "fail_later")
    pool = start(CONVERTING, "1")
    ledger.wait_for("waiting")
    pool.signal_all(STOP)
    pool.wait_for("shutting down, ")
    ledger.go()
    assert pool.end() == 0
    assert films.get_task(waiting).state == "failed"
