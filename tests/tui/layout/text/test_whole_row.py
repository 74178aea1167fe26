"""The right arrow shows the selected row whole, below its list."""

import pytest

from dura_tui.settings.view_registry import VIEW_SPECS
from dura_tui.widgets.live_table import LiveTable
from monitor.lists.monitored import park
from support.processes.scheduling import scheduled
from support.stores.claims import claim
from tui.support.company import fill_company
from tui.support.harness import monitor, running, table, text

pytestmark = [pytest.mark.sqlite, pytest.mark.slow]

EVENT = "qc-passed:https://cdn.example/hls/the_long_winter/season_one/{}/master_playlist.m3u8"


def waiting(engine, episode, params=None):
    engine.spawn_task(name="publish", params=params)
    task = claim(engine)
    park(engine, task, EVENT.format(episode), step="wait")


def panel(pilot):
    return monitor(pilot).main.query_one("#whole-row")


def squeezed(shown):
    return "".join(shown.split())


async def test_the_row_follows_the_cursor_until_the_left_arrow(path, engine, clock):
    for episode in ("E01", "E02"):
        waiting(engine, episode)
    async with running(path, clock, size=(80, 24)) as pilot:
        await pilot.press("4")
        before = text(pilot)
        await pilot.press("right")
        for _ in range(2):
            assert table(pilot).record.event_name in squeezed(panel(pilot).text)
            assert panel(pilot).text.splitlines()[0] in text(pilot)
            await pilot.press("down")
        assert "← less" in text(pilot)
        await pilot.press("up", "left")
        assert text(pilot) == before


async def test_secrets_stay_hidden_and_markup_stays_text(path, engine, clock):
    waiting(engine, "E01", {"password": "hunter2", "note": "[b]x[/] [/no]\x1b[2J"})
    async with running(path, clock, size=(80, 24)) as pilot:
        await pilot.press("5", "right")
        shown = text(pilot)
    assert '"password": "[hidden]"' in shown
    assert "[b]x[/] [/no]" in shown
    assert "hunter2" not in shown
    assert "\x1b" not in shown


async def test_the_hint_appears_only_for_a_cut_row_and_the_help_has_both_keys(path, engine, clock):
    engine.spawn_task(name="short", params=None)
    clock.advance(1)
    engine.spawn_task(name="very_long_name_" * 13, params=None)
    async with running(path, clock, size=(200, 80)) as pilot:
        await pilot.press("5")
        assert "→ whole row" in text(pilot)
        await pilot.press("down")
        assert "→ whole row" not in text(pilot)
        await pilot.press("right")
        assert "Nothing is cut" in text(pilot)
        await pilot.press("?", "slash", *"in full", "enter")
        assert "Hide them again" in text(pilot)


@pytest.mark.sqlite
async def test_every_list_shows_the_cut_cells_of_its_row(path, engine, clock):
    fill_company(engine, clock)
    scheduled(engine)
    seen = set()
    async with running(path, clock, size=(80, 48)) as pilot:
        for spec in VIEW_SPECS:
            await pilot.press(spec.key)
            if isinstance(shown := monitor(pilot).main.focused, LiveTable):
                await pilot.press("right")
                assert panel(pilot).display, spec
                for _, whole in shown.cut_cells():
                    assert squeezed(whole) in squeezed(panel(pilot).text), spec
                    seen.add(spec.key)
                await pilot.press("left")
    assert len(seen) >= 5


@pytest.mark.parametrize("key", ["5", "6"])
async def test_a_long_error_is_whole_or_shows_that_it_was_cut(path, engine, clock, key):
    engine.spawn_task(name="payout", params=None, max_attempts=1)
    task = claim(engine)
    reason = {
        "type": "ValueError",
        "message": "the bank has refused the payout, " * 8 + "the open balance of it is 1250000 EUR",
    }
    engine.fail_run(run_id=task.run_id, reason=reason, claim_token=task.claim_token)
    async with running(path, clock, size=(160, 50)) as pilot:
        await pilot.press(key, "right")
        assert panel(pilot).text.rstrip().endswith(("1250000 EUR", "…"))
