"""If a store cannot be read, the screen says why and how old its data is, and recovers by itself."""

import asyncio
import threading
from pathlib import Path

import pytest
from textual.message import Message

from dura import DurableEngine
from dura.actions.action import Outcome
from dura_tui.app import DuraApp
from dura_tui.background_reader import ActionDone
from support.stores.clocks import ManualClock
from tui.snapshots import scenes
from tui.support.harness import Shop, fill, monitor, running, says, until

pytestmark = pytest.mark.server


still = scenes.still


async def test_a_reader_that_breaks_is_opened_again(
    path: Path, engine: DurableEngine, clock: ManualClock
) -> None:
    from dura.monitor import Monitor
    from dura.records import Snapshot, Want

    broken = [RuntimeError("[b]a bug[/b]"), OSError("the disk is gone")]

    class Breaking:
        def __init__(self) -> None:
            self.monitor = Monitor(path, clock=clock)

        def snapshot(self, want: Want = Want()) -> Snapshot:  # noqa: B008
            if broken:
                raise broken[-1]
            return self.monitor.snapshot(want)

        def changed(self) -> bool:
            return self.monitor.changed()

        def close(self) -> None:
            self.monitor.close()

    shop: Shop = fill(engine)
    async with running(path, clock, open_source=Breaking) as pilot:
        await says(pilot, "✗ the disk is gone", "Trying again.")
        broken.pop()
        await says(pilot, "✗ RuntimeError: [b]a bug[/b]")
        broken.pop()
        await says(pilot, "● live", "resize_image")
        await until(pilot, lambda: monitor(pilot).trouble is None)
    assert shop.pending


def test_an_action_that_ends_just_after_the_monitor_is_not_an_error(
    still: Path, clock: ManualClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    posts, over = threading.Event(), threading.Event()
    taken: list[bool] = []

    async def act_and_end() -> threading.Thread:
        async with running(still, clock) as pilot:
            app = monitor(pilot)

            def enabled(app: DuraApp, message: Message) -> bool:
                """The app has been found to be open, and is not any more when the message is handed over."""
                if isinstance(message, ActionDone):
                    posts.set()
                    assert over.wait(60)
                return True

            monkeypatch.setattr(DuraApp, "check_message_enabled", enabled)
            done = ActionDone(Outcome("woke it"))
            acting = threading.Thread(target=lambda: taken.append(app.post_message(done)))
            acting.start()
            assert posts.wait(60)
        return acting

    acting = asyncio.run(act_and_end())
    over.set()
    acting.join(60)
    assert taken == [False]
