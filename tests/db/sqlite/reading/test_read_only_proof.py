"""Presses everything that can be pressed in the monitor, in every view: the store stays the same to the byte.

Once with `--read-only`, and once without it by a user who may not write to the store.
"""

import json
import os
import subprocess
import sys
from pathlib import Path
from random import Random
from typing import Any, Final

import pytest

from dura import DurableEngine
from dura_tui.actions.registry import ACTIONS
from faults.damaged_stores.mutations import age
from faults.damaged_stores.other_user import NOBODY, shared_folder
from faults.damaged_stores.pressing import VIEWS, dialog_keys, drive, files, keys, show
from support.runner.searching import SOAK, SOAK_SEED
from support.stores.clocks import ManualClock
from support.stores.counts import Count
from tui.support.harness import fill, monitor, running, says

pytestmark = [pytest.mark.search, pytest.mark.slow]

DRIVEN: Final = sorted({"5", Random(SOAK_SEED).choice(VIEWS)}) if SOAK else ["5"]
"""The views that are driven; each round of a soak draws one more. tests/tui/actions/confirming/test_read_only.py tries the actions on all of them."""


@pytest.mark.parametrize("number", DRIVEN)
async def test_read_only_no_key_or_button_changes_the_store(
    number: str, path: Path, clock: ManualClock, count: Count
) -> None:
    engine = DurableEngine(path, clock=clock)
    engine.emit_event(event_name="noted", actor="ann@web1")
    shop = fill(engine)
    engine.close()
    age_store(path)
    before = files(path)
    async with running(path, clock, read_only=True) as pilot:
        await says(pilot, "READ-ONLY")
        await show(pilot, number, shop.running)
        pressed = await drive(pilot, number, shop, finder=SOAK, rows=3 if SOAK else 1)
        assert monitor(pilot).trouble is None
    assert files(path) == before
    count("keys, commands and buttons pressed with --read-only", pressed)


def age_store(path: Path) -> None:
    for file in path.parent.iterdir():
        if file.name.startswith(path.name):
            os.utime(file, (1_700_000_000, 1_700_000_000))


def test_everything_there_is_to_press_is_pressed() -> None:
    from dura_tui.settings.keys import KEYS

    pressed = set(keys())
    assert all(set(entry.keys.split(",")) - {"q", "ctrl+q", "ctrl+c"} <= pressed for entry in KEYS)
    assert {action.hotkey for action in ACTIONS.values()} <= pressed
    assert {"ctrl+s", "y"} <= dialog_keys()


@pytest.mark.root
@pytest.mark.parametrize("writer", ["none", "live"] if SOAK else ["live"])
def test_without_write_permission_no_key_changes_the_store(
    writer: str, clock: ManualClock, count: Count
) -> None:
    with shared_folder() as folder:
        path = folder / "store.db"
        engine = DurableEngine(path, clock=clock)
        engine.emit_event(event_name="noted", actor="ann@web1")
        shop = fill(engine)
        if writer == "none":
            engine.close()
        age(folder)
        folder.chmod(0o555)
        for file in folder.iterdir():
            file.chmod(0o444)
        before = files(path)
        done = subprocess.run(
            [sys.executable, str(Path(__file__).parents[3] / "faults" / "damaged_stores" / "press_as_other_user.py"), str(path), str(NOBODY), clock().isoformat(),
             ",".join(DRIVEN), *(getattr(shop, name) for name in shop.__dataclass_fields__)],
            check=False, capture_output=True, text=True, timeout=180,
        )  # fmt: skip
        assert done.returncode == 0, done.stderr[-3000:]
        report: dict[str, Any] = json.loads(done.stdout)
        assert files(path) == before
        if writer == "live":
            engine.close()
    assert report["uid"] == NOBODY
    assert report["trouble"] is None
    assert {action for action, *_ in report["tried"]} == set(ACTIONS)
    assert [text for *_, text in report["tried"] if "write permission" not in text] == []
    assert report["offered"] == []
    before_it, closed, after_it = report["followed"]
    assert closed == []
    assert before_it == after_it != []
    count("keys, commands and buttons pressed without write permission", report["pressed"])
