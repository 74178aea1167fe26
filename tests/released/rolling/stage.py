"""The processes of one deploy. They write their logs to the test's own output."""

from __future__ import annotations

import json
import os
import subprocess
import sys
from contextlib import ExitStack
from pathlib import Path
from typing import Any

from released import history
from support.stores import Address

SHOP = "released.rolling.shop"


class Stage(ExitStack):
    """A client and workers that import dura from `source`. The end of its block kills them."""

    def __init__(self, name: str, source: Path, store: Address, folder: Path) -> None:
        super().__init__()
        self.name, self._folder = name, folder
        self.workers: list[subprocess.Popen[str]] = []
        """The workers that should be alive."""
        paths = f"{source}{os.pathsep}{history.ROOT / 'tests'}"
        self._environment = os.environ | {"STAGE": name, "STORE": str(store), "PYTHONPATH": paths}
        self._client = self._start(SHOP, stdin=subprocess.PIPE, stdout=subprocess.PIPE)

    def start_worker(self, *queues: str) -> None:
        options = [f"--queue={queue}" for queue in queues]
        self.workers.append(
            self._start("dura", "worker", f"{SHOP}:app", "--workers=8", "--grace=300s", *options)
        )

    def ask(self, *request: Any) -> Any:
        """Let the client carry out one of the `REQUESTS` of shop.py."""
        print(json.dumps(request), file=self._client.stdin, flush=True)
        answer = self._client.stdout.readline()
        assert answer, f"the client of the stage {self.name} has died of {request}"
        return json.loads(answer)

    def _start(self, *arguments: str, **pipes: Any) -> subprocess.Popen[str]:
        command = [sys.executable, "-m", *arguments]
        process = subprocess.Popen(command, cwd=self._folder, env=self._environment, text=True, **pipes)
        self.enter_context(process)
        self.callback(process.kill)
        return process
