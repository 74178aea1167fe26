"""The monitor ends without an error, whatever a dialog is doing at that moment."""

import pytest

from dura_tui.dialogs.dialog import Box, Dialog
from support.stores.claims import claim
from tui.support.harness import ask, fail_in_step, fill, go_to, monitor, open_task, running, until

pytestmark = [pytest.mark.sqlite, pytest.mark.slow]


async def test_a_request_for_data_is_ignored_while_the_monitor_closes(path, engine, clock, monkeypatch):
    shop = fill(engine)
    async with running(path, clock) as pilot:
        await open_task(pilot, shop.failed)
        app = monitor(pilot)
        close_all = app._close_all

        async def close_and_ask():
            await close_all()
            app.want_changed()

        monkeypatch.setattr(app, "_close_all", close_and_ask)


@pytest.mark.parametrize(
    ("key", "part"), [*((key, Dialog) for key in (*"RKOis", "colon")), ("R", Box), ("i", Box)]
)
async def test_the_monitor_can_end_while_a_dialog_opens(path, engine, clock, monkeypatch, key, part):
    failed = fail_in_step(engine, path, finished="load", failed="parse")
    engine.spawn_task(name="review", params=None)
    ask(engine, claim(engine), "Refund?", {"type": "boolean"})
    compose = part.compose

    def exit_and_compose(widget):
        # SIGTERM ends the app in this way. From then on, Textual mounts no more widgets.
        widget.app.exit()
        return compose(widget)

    async with running(path, clock) as pilot:
        await (pilot.press("4") if key == "i" else go_to(pilot, "5", failed))
        monkeypatch.setattr(part, "compose", exit_and_compose)
        pilot.app.simulate_key(key)
        await until(pilot, lambda: isinstance(pilot.app.screen, Dialog) and pilot.app.screen.is_mounted)
    assert pilot.app.return_code == 0
