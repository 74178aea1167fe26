"""The filter field `param` in the monitor."""

from pathlib import Path

import pytest

from dura import DurableEngine
from dura.filters import parse
from dura_tui.settings import bookmarks
from dura_tui.settings.bookmarks import Bookmark
from dura_tui.settings.view_registry import VIEW_FILTERS
from dura_tui.widgets.filter_line import complete
from support.stores.clocks import ManualClock
from support.stores.stores import Address
from tui.support.filtering import names
from tui.support.harness import monitor, running, says, until

pytestmark = pytest.mark.sqlite


@pytest.mark.parametrize("view", ["tasks", "leases", "sleeping", "failures", "approvals"])
def test_every_list_of_tasks_takes_and_completes_the_field(view: str) -> None:
    fields = VIEW_FILTERS[view].fields
    assert parse("param:a=1", fields)[0].field == "param"
    assert complete("para", 4, fields, {}).candidates == ("param:",)


def test_a_saved_filter_keeps_the_term(tmp_path: Path) -> None:
    file = tmp_path / "filters.json"
    entry = '{"name": "acme", "view": "tasks", "filter": "param:client_id=1234", "sort": ""}'
    file.write_text(f'{{"version": 1, "filters": [{entry}]}}')
    assert [each.filter for each in bookmarks.load(file)] == ["param:client_id=1234"]


async def test_a_parameter_is_found_and_a_hidden_one_is_refused(
    path: Address, engine: DurableEngine, clock: ManualClock
) -> None:
    engine.spawn_task(name="wanted", params={"n": 1, "otp": 7})
    engine.spawn_task(name="other", params={"n": 12})
    async with running(path, clock) as pilot:
        monitor(pilot).main.go(Bookmark("tasks", "param:otp=7"))
        await pilot.press("5", "slash", *"param:n=1", "enter")
        await until(pilot, lambda: names(pilot) == ["wanted"])
        await pilot.press("slash", *"param:otp=7", "enter")
        await says(pilot, "✗ the value of the parameter 'otp' may be secret")
