"""One finder has the actions that apply, the views by all their names, the tasks and the state keys."""

import pytest

from dura_tui.settings.config import SettingsError, parse
from dura_tui.settings.view_registry import VIEWS
from support.stores.stores import dump
from tui.support.clicking import click
from tui.support.harness import fill, go_to, in_dialog, monitor, running, says, table, unbroken, until

pytestmark = [pytest.mark.sqlite, pytest.mark.slow]


@pytest.mark.parametrize("key", ["colon", "ctrl+p"])
async def test_the_empty_finder_has_the_actions_that_apply_and_the_views_without_a_tab(
    path, engine, clock, key
):
    shop = fill(engine)
    async with running(path, clock, size=(80, 30)) as pilot:
        await go_to(pilot, "5", shop.failed)
        await pilot.press(key)
        await says(
            pilot, "Actions on import_catalog", "requeue", "acknowledge", "Events", "Schedules", "Audit"
        )
        assert "extend lease" not in in_dialog(pilot)
        assert "Overview" not in in_dialog(pilot)


async def test_other_words_find_an_action_and_open_its_dialog(path, engine, clock):
    shop = fill(engine)
    before = dump(path)
    async with running(path, clock) as pilot:
        for task_id, word, listed, opened in [
            (shop.failed, "retry", ("requeue", "wake"), "Requeues 1 task"),
            (shop.delayed, "retry", ("requeue", "wake"), "Lets 1 task run now"),
            (shop.waiting, "approve", ("answer", "emit event"), "Emit an event"),
        ]:
            await go_to(pilot, "5", task_id)
            await pilot.press("colon", *word)
            await says(pilot, *listed, "Not available here")
            await pilot.press("enter")
            await says(pilot, opened)
            await pilot.press("escape")
    assert dump(path) == before


async def test_logs_opens_the_log_of_the_task_under_the_cursor(path, engine, clock):
    shop = fill(engine)
    async with running(path, clock) as pilot:
        await go_to(pilot, "5", shop.failed)
        await pilot.press("colon", *"logs", "enter")
        await says(pilot, "Log of import_catalog")


async def test_every_name_of_a_view_opens_the_place_of_its_contents(path, engine, clock):
    for name in VIEWS:
        engine.spawn_task(name=name, params=None)
    async with running(path, clock) as pilot:
        for name, view in reversed(VIEWS.items()):
            await pilot.press("colon")
            pilot.app.focused.value = name
            await pilot.press("enter")
            assert monitor(pilot).main.shown == view.place, name


async def test_more_tasks_than_fit_are_listed_in_tasks(path, engine, clock):
    for number in range(12):
        engine.spawn_task(name="pickup", params=number)
    engine.spawn_task(name="other", params=None)
    engine.set_state(namespace="couriers", key="pickup", value=1)
    async with running(path, clock) as pilot:
        await pilot.press("colon", *"pick")
        await says(pilot, "couriers / pickup")
        await click(pilot, "all matches")
        await until(pilot, lambda: monitor(pilot).main.shown == "tasks" and table(pilot).row_count == 12)


async def test_a_key_setting_that_is_gone_is_ignored_with_a_note(path, engine, clock):
    settings = parse("[keys]\nviews = 'f2'\napprovals = 'f3'\nfreeze = 'f3'", "config.toml")
    async with running(path, clock, settings=settings) as pilot:
        await until(pilot, lambda: "ignored: views, approvals." in unbroken(pilot))
        await pilot.press("f3")
        assert monitor(pilot).store.frozen
    with pytest.raises(SettingsError, match="did you mean 'freeze'"):
        parse("[keys]\nfreze = 'f3'", "config.toml")
