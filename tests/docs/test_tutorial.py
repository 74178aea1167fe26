"""Follows the tutorial: saves its files, runs its commands, and compares their output with the page.

Only the waits differ, so that the test does not depend on the speed of the machine. And there is one worker instead of two, so that
the output always names the same one.
"""

from __future__ import annotations

import re
import signal
import subprocess
from collections.abc import Iterator
from pathlib import Path
from socket import gethostname
from tempfile import TemporaryDirectory
from typing import Final

import pytest

from docs.checkout import copy_checkout, folder_after
from docs.pages import DOCS, ENVIRONMENT, Block, blocks, masked, on_a_terminal, session
from dura import DurableEngine
from support.waiting import wait_until

pytestmark = pytest.mark.crash


_SHORT_HOST: Final = 4
_LONG: Final = 600
"""Seconds, longer than any test."""


class Reader:
    """A reader with two terminals."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self._blocks = iter(blocks(DOCS / "tutorial.md"))
        self._real: dict[str, str] = {}
        """The ids on the page, and the real ones."""
        self.worker: subprocess.Popen[str] | None = None
        self._log = folder / "worker.log"

    def next(self, language: str) -> str:
        """The next code block in a language."""
        block: Block = next(block for block in self._blocks if block.language == language)
        return block.text

    def save(self, name: str) -> None:
        (self.folder / name).write_text(self._with_other_waits(self.next("python")))

    def replace(self, function: str, name: str) -> None:
        """Replace a task's function and its decorator by the next block."""
        path = self.folder / name
        new, count = re.subn(
            rf"^@app\.task\ndef {function}\(.*?\n\n\n",
            lambda _: self._with_other_waits(self.next("python")) + "\n\n",
            path.read_text(),
            flags=re.MULTILINE | re.DOTALL,
        )
        assert count == 1
        path.write_text(new)

    @staticmethod
    def _with_other_waits(text: str) -> str:
        return text.replace("time.sleep(5)", f"time.sleep({_LONG})").replace("workers=2", "workers=1")

    def edit(self, old: str, new: str) -> None:
        path = self.folder / "shop.py"
        assert path.read_text().count(old) == 1
        path.write_text(path.read_text().replace(old, new))

    def pack_quickly(self) -> None:
        """Let the next worker pack for one second, which is long enough for `dura task` to show it with the sign `≤`."""
        path = self.folder / "shop.py"
        path.write_text(path.read_text().replace(f"time.sleep({_LONG})", "time.sleep(1)"))

    # --- the second terminal ------------------------------------------------------------------------------------------

    def start_worker(self) -> None:
        with self._log.open("w") as log:
            self.worker = subprocess.Popen(
                ["python", "-u", "shop.py"], cwd=self.folder, env=ENVIRONMENT, stdout=log, text=True
            )

    def wait_for(self, printed: str) -> None:
        """Wait until the worker has printed exactly that."""
        wait_until(lambda: self._log.read_text() == printed)

    def stop_worker(self, number: int = signal.SIGINT) -> int:
        assert self.worker is not None
        self.worker.send_signal(number)
        worker, self.worker = self.worker, None
        return worker.wait(timeout=60)

    # --- the first terminal -------------------------------------------------------------------------------------------

    def run(self, text: str) -> None:
        """Run a console block's commands and compare what they print."""
        for command, expected in session(text):
            shown = on_a_terminal(self._with_real_ids(command), self.folder)
            for known, real in zip(
                re.findall(r"\b[0-9a-f]{32}\b", expected),
                re.findall(r"\b[0-9a-f]{32}\b", shown),
                strict=False,
            ):
                self._real.setdefault(known[-8:], real[-8:])
            self.compare(command, expected, shown)

    def compare(self, command: str, expected: str, shown: str) -> None:
        if "worker_" in expected and len(gethostname()) > _SHORT_HOST:
            return  # The workers' ids leave less room for the other columns than on the page.
        assert masked(shown) == masked(expected), f"{command} printed\n{shown}"

    def _with_real_ids(self, command: str) -> str:
        return re.sub(r"\b[0-9a-f]{8}\b", lambda found: self._real[found[0]], command)


@pytest.fixture
def reader(monkeypatch: pytest.MonkeyPatch) -> Iterator[Reader]:
    # The reader has installed no other plugin.
    monkeypatch.setitem(ENVIRONMENT, "PYTEST_DISABLE_PLUGIN_AUTOLOAD", "1")
    monkeypatch.setitem(ENVIRONMENT, "PYTEST_ADDOPTS", "-p dura")
    # The folder's name is printed, and must be as short as a reader's own.
    with TemporaryDirectory(prefix="dura-", dir="/tmp") as folder:
        checkout = copy_checkout(Path(folder))
        first, second = (folder_after(block.text, checkout) for block in blocks(DOCS / "tutorial.md", "sh"))
        assert first == second
        reader = Reader(first)
        yield reader
        if reader.worker is not None:
            reader.worker.kill()
            reader.worker.wait(timeout=60)


def follow(reader: Reader) -> None:
    """Follow the tutorial from its second section to the end."""
    path = reader.folder / "shop.db"
    reader.save("shop.py")
    reader.save("buy.py")
    reader.run(reader.next("console"))
    reader.run(reader.next("console"))

    killed, kill = reader.next("console"), reader.next("console")
    reader.start_worker()
    [(_, printed)] = session(killed)
    reader.wait_for(printed)
    assert kill == "$ kill -KILL %1\n"
    assert reader.stop_worker(signal.SIGKILL) == -signal.SIGKILL
    reader.pack_quickly()
    [(_, printed)] = session(reader.next("console"))
    reader.start_worker()
    reader.wait_for(printed)
    engine = DurableEngine(path, create=False)
    wait_until(lambda: engine.task_counts_by_state() == {"completed": 1})
    reader.run(reader.next("console"))

    assert reader.stop_worker() == 0
    reader.replace("order", "shop.py")
    reader.start_worker()
    reader.run(reader.next("console"))
    begun = "begin ord_2\ncharging ord_2\nbegin ord_3\ncharging ord_3\n"
    reader.wait_for(begun)
    wait_until(lambda: engine.task_counts_by_state().get("sleeping") == 2)
    reader.run(reader.next("console"))
    reader.wait_for(begun + reader.next("text"))

    assert reader.stop_worker() == 0
    reader.replace("order", "shop.py")
    reader.start_worker()
    reader.run(reader.next("console"))
    reader.wait_for(reader.next("text"))
    wait_until(lambda: engine.task_counts_by_state() == {"completed": 2, "failed": 1})
    assert reader.stop_worker() == 0
    engine.close()

    reader.save("prices.py")
    reader.run(reader.next("console"))
    reader.save("test_shop.py")
    reader.run(reader.next("console"))

    reader.start_worker()
    reader.run(reader.next("console"))
    wait_until(lambda: engine.task_counts_by_state().get("sleeping") == 1)
    assert reader.stop_worker() == 0
    engine.close()
    reader.edit('"charge"', '"pay"')
    reader.run(reader.next("console"))
    reader.edit('"pay"', 'Step("pay", was="charge")')
    reader.run(reader.next("console"))


def test_tutorial_prints_what_it_says(reader: Reader) -> None:
    follow(reader)
    assert not list(reader.folder.glob("shop.db-*"))
