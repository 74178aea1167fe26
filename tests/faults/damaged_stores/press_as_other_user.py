"""Drive the monitor as another user: `python press_as_other_user.py PATH UID MOMENT VIEWS ID …`, run by root. Prints what happened, as JSON.

What the monitor needs is loaded by a first drive on a store of our own: this interpreter may lie where the user may not go.
"""

import asyncio
import json
import os
import sys
from datetime import datetime
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

sys.path.insert(0, str(Path(__file__).parents[2]))

from dura import DurableEngine
from dura_tui.main_screen import hints
from faults.damaged_stores.pressing import drive, show
from support.stores.clocks import ManualClock
from tui.support.harness import Screen, Shop, fill, monitor, running


async def main(path: Path, uid: int, moment: str, views: str, *ids: str) -> None:
    clock = ManualClock()
    clock.moment = datetime.fromisoformat(moment)
    with TemporaryDirectory() as folder:
        engine = DurableEngine(Path(folder) / "store.db", clock=clock)
        shop = fill(engine)
        await _drive(Path(folder) / "store.db", clock, shop, ("5",))
        engine.close()
    os.setgroups([])
    os.setgid(uid)
    os.setuid(uid)
    report = await _drive(path, clock, Shop(*ids), tuple(views.split(",")))
    sys.stdout.write(json.dumps({**report, "uid": os.getuid(), "followed": await _follow(clock)}))


async def _follow(clock: ManualClock) -> list[list[str]]:
    """The actions offered on a store of this user's own: as it is, closed to writing, and open again."""
    offered: list[list[str]] = []
    with TemporaryDirectory() as folder:
        path = Path(folder) / "store.db"
        engine = DurableEngine(path, clock=clock)
        engine.spawn_task(name="job", params=None)
        async with running(path, clock) as pilot:
            await show(pilot, "5", "")
            for mode in (0o644, 0o444, 0o644):
                path.chmod(mode)
                monitor(pilot).tick()
                offered.append(_offered(pilot))
        engine.close()
    return offered


def _offered(pilot: Screen) -> list[str]:
    """The actions that the key line offers."""
    app = monitor(pilot)
    offered = hints(app.main.view, app.operator, app.keymap, frozen=False)
    return [action for _, _, action in offered if action.startswith("screen.act(")]


async def _drive(path: Path, clock: ManualClock, shop: Shop, views: tuple[str, ...]) -> dict[str, Any]:
    tried: list[tuple[str, str]] = []
    offered: list[str] = []
    pressed = 0
    async with running(path, clock) as pilot:
        app = monitor(pilot)
        act = app.main.action_act

        def note(name: str) -> None:
            app.main._outcome = None
            act(name)
            told = app.main._outcome
            tried.append((name, "it was not refused" if told is None or told[0].done else told[0].text))

        app.main.action_act = note  # type: ignore[method-assign]
        for number in views:
            await show(pilot, number, shop.running)
            offered += _offered(pilot)
            pressed += await drive(pilot, number, shop, finder=False)
        return {"pressed": pressed, "offered": offered, "tried": tried, "trouble": app.trouble}


if __name__ == "__main__":
    asyncio.run(main(Path(sys.argv[1]), int(sys.argv[2]), *sys.argv[3:]))
