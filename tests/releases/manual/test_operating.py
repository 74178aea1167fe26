"""The remedy after a restore and the liveness probe work as the guides describe them."""

import re
import sqlite3
import subprocess
import sys
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest

from docs.support.pages import ENVIRONMENT
from dura import Context, Dura
from releases.manual.manuals import manuals
from support.processes.waiting import wait_until

BACKUPS, HEALTH = "docs/howto/backups.md", "docs/howto/health-and-metrics.md"
manual = manuals(BACKUPS, HEALTH)


def shop(path: Path, ledger: list[str]) -> tuple[Dura, Any]:
    app = Dura(path)

    @app.task
    def order(ctx: Context) -> None:
        ctx.step("charge", ledger.append, "charge")
        ctx.on_failure("refund", ledger.append, "refund")
        ctx.wait_for_event("packed")
        ctx.step("ship", ledger.append, "ship")

    return app, order


@pytest.mark.parametrize("repaired", [False, True])
def test_refunded_order_ships_after_a_restore_unless_it_is_cancelled_again(
    manual, tmp_path: Path, repaired: bool
) -> None:
    ledger: list[str] = []
    copy = tmp_path / "copy.db"
    app, order = shop(tmp_path / "shop.db", ledger)
    with closing(app.engine), app.workers():
        placed = order.spawn()
        wait_until(lambda: placed.status() == "sleeping")
        with closing(sqlite3.connect(tmp_path / "shop.db")) as connection:
            connection.execute("VACUUM INTO ?", [str(copy)])
        placed.cancel()
        wait_until(lambda: placed.status() == "cancelled")

    if repaired:
        [remedy] = re.findall(r"Cancel it with `(.+?)`", manual.files[BACKUPS])
        subprocess.run([*remedy.split(), copy, placed.task_id], env=ENVIRONMENT, check=True, timeout=120)
    app, order = shop(copy, ledger)
    with closing(app.engine), app.workers():
        app.emit("packed")
        wait_until(lambda: order.handle(placed.task_id).status() in ("completed", "cancelled"))
    assert ledger == (["charge", "refund"] if repaired else ["charge", "refund", "ship"])


def test_script_for_the_liveness_probe_touches_its_file(manual, tmp_path: Path) -> None:
    script = manual.block_with(HEALTH, "Heartbeat")
    (tmp_path / "shop.py").write_text(
        "from dura import Dura\napp = Dura('shop.db')\n@app.task\ndef pack() -> None: ...\n"
    )
    (tmp_path / "worker.py").write_text(script.replace("/dev/shm/alive", "alive"))
    with subprocess.Popen([sys.executable, "worker.py"], cwd=tmp_path, env=ENVIRONMENT) as worker:
        try:
            wait_until((tmp_path / "alive").exists)
        finally:
            worker.kill()
