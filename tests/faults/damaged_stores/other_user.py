"""Runs a process of another user, who has no special rights, on a store."""

import json
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any, Final

NOBODY: Final = 65534


class Visitor:
    """A process that visits stores when it is told to."""

    def __init__(self, process: subprocess.Popen[str]) -> None:
        self._process = process

    def visit(self, path: Path, known: str, entries: str) -> dict[str, Any]:
        """Return how each entry point ended."""
        assert self._process.stdin is not None
        assert self._process.stdout is not None
        self._process.stdin.write(json.dumps({"path": str(path), "known": known, "entries": entries}) + "\n")
        self._process.stdin.flush()
        line = self._process.stdout.readline()
        assert line, "the visitor has died"
        ends: dict[str, Any] = json.loads(line)
        assert ends.pop("uid") == NOBODY
        broken = [f"{entry}: {end}" for entry, end in ends.items() if str(end).startswith("BROKEN")]
        assert not broken, "\n".join(broken)
        return ends

    def watch(self, path: Path) -> Any:
        """What a monitor that stays open says now: how it reads, how many tasks it sees, whether it had noticed a change."""
        return self.visit(path, "", "watch")["watch"]


@contextmanager
def visitor() -> Iterator[Visitor]:
    """A visitor, who is gone at the end. Only root can send one."""
    with subprocess.Popen(
        [sys.executable, str(Path(__file__).with_name("other_user_program.py")), str(NOBODY)],
        stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True, cwd="/",
    ) as process:  # fmt: skip
        try:
            yield Visitor(process)
        finally:
            process.kill()


@contextmanager
def shared_folder() -> Iterator[Path]:
    """A folder that everybody may enter and read, gone at the end."""
    folder = Path(tempfile.mkdtemp(prefix="dura-hostile-"))
    folder.chmod(0o755)
    try:
        yield folder
    finally:
        for each in (folder, *folder.rglob("*")):
            if each.is_dir():
                each.chmod(0o755)
        shutil.rmtree(folder)
