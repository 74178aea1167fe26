"""The screens of tasks that wait for a rate limit, are debounced, or are notices."""

import pytest

from monitor.lists import sites
from tui.support.harness import gone, running, says, unbroken

pytestmark = pytest.mark.sqlite

site = sites.site


async def test_a_wake_starts_a_debounced_task_and_warns_one_that_waits_for_its_rate(site, path, clock):
    debounced = site.spawn("build", "[bold]docs")
    site.spawn("fetch", "acme")
    site.spawn("fetch", "acme", meta={"user": "[red]ann"})
    site.work()
    async with running(path, clock, size=(100, 24)) as pilot:
        await pilot.press("4")
        await says(pilot, "1 spawn of site:[bold]docs", "the rate crm:acme (1 per 1m)")
        await pilot.press("j", "w")
        await says(pilot, "Wake fetch", "loses its reserved start time")
        await pilot.press("escape")
        await gone(pilot, "Wake fetch")
        await pilot.press("enter")
        await says(pilot, "◐ sleeping")
        assert "waits for rate limit crm:acme (1 per 1m); its reserved time is in" in unbroken(pilot)
        await pilot.resize_terminal(200, 50)
        await says(pilot, '"user": "[red]ann"')
        await pilot.press("escape", "g", "w")
        await says(pilot, "Wake build")
        await pilot.press("y")
        await gone(pilot, "Wake build")
    assert site.engine.get_task(debounced).state == "pending"


async def test_enter_leads_from_a_notice_to_its_task(site, path, clock):
    site.spawn("broken")
    site.work()
    async with running(path, clock) as pilot:
        await pilot.press("5")
        await says(pilot, "tell")
        await pilot.press("enter")
        await says(pilot, "notification of broken")
        await pilot.press("g", "enter")
        await says(pilot, "✗ failed   GiveUp: no route")
