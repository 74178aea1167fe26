"""The monitor ends when its terminal hangs up, with or without a signal."""

import os
import signal
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from dura import DurableEngine
from dura_tui.terminal.hangup import HUNG_UP
from support.processes.waiting import wait_until
from support.stores.stores import Address
from tui.support.far_end import Terminal

if sys.platform == "win32":
    pytest.skip("Windows has neither the pseudo-terminals nor the signals of POSIX", allow_module_level=True)

pytestmark = [pytest.mark.crash, pytest.mark.sqlite, pytest.mark.slow]


@pytest.fixture
def terminal(ready_file: Address) -> Iterator[Terminal]:
    terminal = Terminal("-m", "dura_tui", ready_file)
    try:
        wait_until(lambda: "Overview" in terminal.shown().text or terminal.process.poll() is not None)
        assert terminal.process.poll() is None, terminal.output.decode(errors="replace")
        yield terminal
    finally:
        terminal.end()


def test_a_closed_terminal_ends_the_process_though_no_signal_comes(terminal: Terminal) -> None:
    """The process leads a session without a controlling terminal, so nobody sends it SIGHUP."""
    terminal.close()
    assert terminal.process.wait(60) == HUNG_UP


def test_a_hang_up_signal_before_the_terminal_is_gone_ends_the_process(terminal: Terminal) -> None:
    terminal.process.send_signal(signal.SIGHUP)
    terminal.close()
    assert terminal.process.wait(60) == HUNG_UP


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGHUP], ids=lambda number: number.name)
def test_a_signal_ends_the_process_though_the_terminal_takes_no_more_output(
    terminal: Terminal, number: signal.Signals
) -> None:
    terminal.stall()
    terminal.process.send_signal(number)
    assert terminal.process.wait(60) == HUNG_UP


UNPOLLABLE = """
import select
import sys
from dura_tui import cli

class Poll:
    def __init__(self, poll=select.poll):
        self.real, self.terminal = poll(), False
    def register(self, descriptor, events):
        self.terminal = descriptor == 0
        self.real.register(descriptor, events)
    def poll(self, timeout):
        if not self.terminal:
            return self.real.poll(timeout)
        with open(sys.argv[2], "a") as looks:
            looks.write(".")
        return [(0, select.POLLNVAL)]

select.poll = Poll
sys.exit(cli.main(sys.argv[1:2]))
"""
"""The monitor on a terminal that `poll` calls invalid, as macOS does with /dev/tty."""


@pytest.mark.parametrize("ending", ["quit", "closed", "stalled"])
def test_a_terminal_that_cannot_be_polled_is_not_taken_for_gone_until_it_is(
    ready_file: Address, tmp_path: Path, ending: str
) -> None:
    looks = tmp_path / "looks"
    looks.touch()
    terminal = Terminal("-c", UNPOLLABLE, ready_file, looks)
    try:
        wait_until(lambda: len(looks.read_text()) > 1 and "Overview" in terminal.shown().text)
        if ending == "quit":
            terminal.press("q")
        elif ending == "closed":
            terminal.close()
        else:
            terminal.stall()
            terminal.process.terminate()
        assert terminal.process.wait(60) == (0 if ending == "quit" else HUNG_UP)
    finally:
        terminal.end()


CLOSED_EARLY = """
import select
import sys
from dura_tui import cli

def look_until_hung_up(*arguments, look=cli._read_first_snapshot):
    print("looking", flush=True)
    poll = select.poll()
    poll.register(0, 0)
    poll.poll()
    return look(*arguments)

cli._read_first_snapshot = look_until_hung_up
sys.exit(cli.main(sys.argv[1:]))
"""
"""The monitor, which is slow to read the store for the first time."""


def test_a_terminal_that_is_closed_before_the_monitor_shows_anything_ends_the_process(path: Address) -> None:
    DurableEngine(path).close()
    terminal = Terminal("-c", CLOSED_EARLY, path)
    try:
        wait_until(lambda: b"looking" in terminal.output)
        terminal.close()
        assert terminal.process.wait(60) == HUNG_UP
    finally:
        terminal.end()


@pytest.mark.parametrize("signals", [[signal.SIGHUP], [signal.SIGTERM], [signal.SIGTERM, signal.SIGHUP]])
def test_a_signal_to_end_gives_a_terminal_that_lives_back(
    terminal: Terminal, signals: list[signal.Signals]
) -> None:
    assert not terminal.cooked()
    for number in signals:
        terminal.process.send_signal(number)
    assert terminal.process.wait(60) == 0
    wait_until(lambda: b"\x1b[?1049l" in terminal.output)
    assert terminal.cooked()


def test_a_monitor_that_was_stopped_draws_the_whole_screen_when_it_goes_on(terminal: Terminal) -> None:
    terminal.process.send_signal(signal.SIGTSTP)
    wait_until(terminal.stopped)
    wait_until(lambda: b"\x1b[?1049l" in terminal.output)
    terminal.process.send_signal(signal.SIGCONT)
    wait_until(lambda: all(word in terminal.shown().text for word in ("Overview", "no tasks yet", "live")))


@pytest.mark.parametrize(
    "signals",
    [
        [signal.SIGTERM, signal.SIGCONT],
        [signal.SIGCONT, signal.SIGTERM],
        [signal.SIGTSTP, signal.SIGTERM, signal.SIGCONT],
        [signal.SIGSTOP, signal.SIGCONT, signal.SIGTERM],
    ],
    ids=lambda signals: " ".join(number.name for number in signals),
)
def test_a_monitor_that_is_told_to_go_on_gives_the_terminal_back_anyway(
    terminal: Terminal, signals: list[signal.Signals]
) -> None:
    """systemd and shells send SIGCONT with a SIGTERM, lest what is stopped stay so."""
    for number in signals:
        terminal.process.send_signal(number)
        if number in (signal.SIGTSTP, signal.SIGSTOP):
            wait_until(terminal.stopped)
    assert terminal.process.wait(60) == 0
    wait_until(lambda: terminal.output.count(b"\x1b[?1049l") >= terminal.output.count(b"\x1b[?1049h"))
    assert terminal.cooked()
    assert b"Traceback" not in terminal.output


def test_a_monitor_that_nobody_could_warn_of_its_stop_draws_the_whole_screen_when_it_goes_on(
    terminal: Terminal,
) -> None:
    terminal.process.send_signal(signal.SIGSTOP)
    wait_until(terminal.stopped)
    drawn = len(terminal.output)
    terminal.process.send_signal(signal.SIGCONT)
    wait_until(lambda: b"no tasks yet" in terminal.output[drawn:])


def test_a_monitor_that_could_not_be_seen_does_not_start(path: Address, tmp_path: Path) -> None:
    DurableEngine(path).close()
    far, near = os.openpty()
    try:
        with open(tmp_path / "log", "w") as log:
            process = subprocess.Popen(
                [sys.executable, "-m", "dura_tui", str(path)], stdin=near, stdout=near, stderr=log
            )
        try:
            assert process.wait(60) == 2
        finally:
            process.kill()
            process.wait()
        assert b"standard error" in os.read(far, 4096)
    finally:
        os.close(near)
        os.close(far)
