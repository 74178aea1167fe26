"""The demo's store leaves nothing behind, however it ends."""

import logging
import os
import signal
import subprocess
import sys
import tempfile
import threading
from datetime import timedelta
from pathlib import Path

import pytest

from dura.base.system.processes.signals import STOP_SIGNALS
from dura_tui.demo import shop, store
from dura_tui.demo.store import DemoStore
from support.processes.waiting import wait_until
from support.stores.stores import rows
from tui.support.far_end import Terminal

pytestmark = pytest.mark.slow


class Complaints(logging.Handler):
    """Keeps what the feeder logs."""

    def __init__(self) -> None:
        super().__init__()
        self.messages: list[str] = []

    def emit(self, record: logging.LogRecord) -> None:
        if record.name == "dura.demo":
            self.messages.append(record.getMessage())


@pytest.fixture
def folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """Where demo folders are made during the test."""
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path))
    monkeypatch.setattr(store, "HISTORY_LENGTH", timedelta(minutes=1))
    return tmp_path


def test_close_leaves_no_thread_and_no_file_however_often(folder: Path) -> None:
    threads, handlers = set(threading.enumerate()), list(logging.getLogger().handlers)
    demo = DemoStore()
    for _ in range(2):
        demo.start()
        assert Path(demo.path).parent.parent == folder
        demo.close()
        demo.close()
        assert list(folder.iterdir()) == []
        assert set(threading.enumerate()) <= threads
        assert logging.getLogger().handlers == handlers


def test_start_that_fails_half_way_leaves_nothing(folder: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def fail(*arguments: object, **options: object) -> None:
        raise OSError(28, "No space left on device")

    threads = set(threading.enumerate())
    monkeypatch.setattr(store, "play", fail)
    with pytest.raises(OSError, match="No space left"):
        DemoStore().start()
    assert list(folder.iterdir()) == []
    assert set(threading.enumerate()) <= threads


def test_close_ends_the_second_server_although_the_feeder_is_slow(folder, monkeypatch):
    resume, lose = threading.Event(), DemoStore._lose_a_server

    def lose_and_hang(demo, feeder):
        lose(demo, feeder)
        resume.wait(60)

    monkeypatch.setattr(DemoStore, "_lose_a_server", lose_and_hang)
    monkeypatch.setattr(store, "_GRACE_SECONDS", 0.01)
    with DemoStore() as demo:
        wait_until(lambda: demo._second is not None)
        [feeding] = [each for each in threading.enumerate() if each.name == "dura-demo-feeder"]
    code = demo._second.returncode
    resume.set()
    feeding.join(60)
    assert code is not None


UNCLOSED = """
import signal, sys, time
from datetime import timedelta
from dura_tui.demo import store as demo_store
from dura_tui.demo.store import DemoStore
demo_store.HISTORY_LENGTH = timedelta(minutes=1)
signal.signal(signal.SIGINT, signal.default_int_handler)  # A test run in the background ignores it, and so would we.
demo = DemoStore()
demo.start()
print(demo.path, flush=True)
for _ in range(int(sys.argv[1])):
    time.sleep(0.1)  # In short naps: a signal that comes right before a nap begins does not end it.
"""


def run_unclosed(folder: Path, naps: int) -> subprocess.Popen[str]:
    return subprocess.Popen(
        [sys.executable, "-c", UNCLOSED, str(naps)],
        env={**os.environ, "TMPDIR": str(folder)},
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
    )


def test_process_that_ends_without_closing_removes_its_folder_and_prints_nothing(tmp_path: Path) -> None:
    with run_unclosed(tmp_path, 3) as process:
        output, errors = process.communicate(timeout=60)
    assert process.returncode == 0
    assert output.startswith(str(tmp_path))
    assert errors == ""
    assert list(tmp_path.iterdir()) == []


@pytest.mark.posix(reason="Windows sends no signal to a single process")
def test_interrupted_process_removes_its_folder(tmp_path: Path) -> None:
    with run_unclosed(tmp_path, 600) as process:
        assert process.stdout is not None
        process.stdout.readline()
        process.send_signal(signal.SIGINT)
        _, errors = process.communicate(timeout=60)
    assert errors.rstrip().endswith("KeyboardInterrupt")
    assert list(tmp_path.iterdir()) == []


@pytest.mark.posix(reason="Windows does not move a folder that has open files")
def test_folder_moved_by_somebody_else_disturbs_neither_terminal_nor_close(
    folder: Path, monkeypatch: pytest.MonkeyPatch, capfd: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr(store, "_LOG_BYTES", 1_000)
    monkeypatch.setattr(shop, "CHUNKS", 1)  # An import that begins before the pause would take a minute.
    # So would the slow export, and a run of the server that dies could stay running in its paused queue.
    monkeypatch.setattr(DemoStore, "_export_slowly", lambda self: None)
    monkeypatch.setattr(DemoStore, "_lose_a_server", lambda self, feeder: None)
    complaints = Complaints()
    threads, log = set(threading.enumerate()), logging.getLogger("dura")
    with DemoStore() as demo:
        # A step that ends after the move waits for its store without end. Only the one that hangs in the printer may run.
        for queue in {task.definition.queue for task in store.app.tasks.values()}:
            store.app.engine.pause_queue(queue)
        wait_until(
            lambda: not rows(demo.path, "SELECT 1 FROM runs WHERE state = 'running' AND queue != 'labels'")
        )
        moved = Path(demo.path).parent.rename(folder / "moved")
        log.addHandler(complaints)
        wait_until(lambda: len(complaints.messages) > 1)
        log.removeHandler(complaints)
    assert "the feeder hit an error, and continues" in complaints.messages
    wait_until(lambda: set(threading.enumerate()) <= threads)
    assert list(folder.iterdir()) == [moved]
    assert capfd.readouterr() == ("", "")


LONG_IN_THE_MAKING = """
from datetime import timedelta
from dura_tui.demo import store as demo_store

demo_store.HISTORY_LENGTH = timedelta(days=365)
"""


@pytest.fixture
def slow_making(tmp_path: Path, tmp_path_factory: pytest.TempPathFactory) -> dict[str, str]:
    """The environment of a demo whose store is never finished. Python runs `sitecustomize` in each process."""
    folder = tmp_path_factory.mktemp("site")
    (folder / "sitecustomize.py").write_text(LONG_IN_THE_MAKING, "utf-8")
    return {**os.environ, "TMPDIR": str(tmp_path), "PYTHONPATH": os.pathsep.join([str(folder), *sys.path])}


@pytest.mark.crash
@pytest.mark.posix(reason="Windows sends no signal to a single process")
@pytest.mark.parametrize("number", STOP_SIGNALS)
def test_demo_that_is_ended_while_it_is_being_made_leaves_nothing_behind(
    tmp_path: Path, slow_making: dict[str, str], number: signal.Signals
) -> None:
    process = subprocess.Popen(
        [sys.executable, "-m", "dura_tui", "--demo", "--once"],
        env=slow_making,
        stdout=subprocess.DEVNULL,
        stderr=subprocess.PIPE,
        text=True,
    )
    wait_until(lambda: any(tmp_path.glob("dura-demo-*/shop.db")))
    process.send_signal(number)
    _, said = process.communicate(timeout=60)
    assert process.returncode == 130
    assert "Traceback" not in said
    assert list(tmp_path.iterdir()) == []


@pytest.mark.crash
@pytest.mark.posix(reason="Windows has no pseudo-terminals of POSIX")
def test_demo_whose_terminal_goes_away_while_it_is_being_made_leaves_nothing_behind(
    tmp_path: Path, slow_making: dict[str, str]
) -> None:
    ours, its = os.openpty()
    process = subprocess.Popen(
        [sys.executable, "-m", "dura_tui", "--demo"],
        env=slow_making,
        stdin=its,
        stdout=its,
        stderr=its,
        start_new_session=True,  # The terminal does not control it, so no signal tells it.
    )
    os.close(its)
    wait_until(lambda: any(tmp_path.glob("dura-demo-*/shop.db")))
    os.close(ours)
    process.wait(timeout=60)
    assert list(tmp_path.iterdir()) == []


@pytest.mark.crash
def test_demo_shows_its_progress_and_leaves_nothing_behind_if_the_monitor_is_killed(
    tmp_path: Path, slow_making: dict[str, str]
) -> None:
    terminal = Terminal("-m", "dura_tui", "--demo", environment=slow_making)
    try:
        wait_until(lambda: b" 0%" in terminal.output and any(tmp_path.glob("dura-demo-*/shop.db")))
    finally:
        terminal.end()
    wait_until(lambda: not any(tmp_path.iterdir()))


CONSOLE_CLOSED = """
import threading, time
from dura.base.system.processes import terminal
from dura_tui.terminal.hangup import HangUp

HangUp(0, lambda: None, lambda: print("cleaned up", flush=True)).watch()
threading.Thread(target=terminal._handle_closing(), args=(terminal._CTRL_CLOSE_EVENT,), daemon=True).start()
time.sleep(60)
"""
"""No program can send that event, so a thread calls the handler as Windows does."""


@pytest.mark.skipif(sys.platform != "win32", reason="only Windows has consoles")
def test_a_console_that_is_closed_leaves_time_to_clean_up() -> None:
    done = subprocess.run(
        [sys.executable, "-c", CONSOLE_CLOSED], capture_output=True, timeout=120, check=False
    )
    assert (done.returncode, done.stdout.strip()) == (129, b"cleaned up")
