"""The rules of `e`, `x` and `R` hold in every view that offers them. Each view builds its own targets."""

import pytest

from dura_tui.actions.registry import OFFERED
from support.stores.claims import claim
from support.stores.stores import rows
from tui.support.harness import EVENT, fill, go_to, open_task, running, says, text, until
from tui.support.office import confirm
from tui.support.stored import run_of

pytestmark = [pytest.mark.sqlite, pytest.mark.slow]

PLACES = {
    "emit": ["sleeping", "tasks", "events", "approvals", "page"],
    "extend": ["leases", "leases/all", "tasks", "tasks/all", "page"],
    "requeue": ["tasks", "tasks/all", "failures", "page"],
}
"""Where each key is pressed. `all` marks every row first, and `page` is the task's page."""

NUMBERS = {"leases": "3", "sleeping": "4", "tasks": "5", "events": "8", "failures": "6", "approvals": "4"}


@pytest.fixture
def shop(engine):
    return fill(engine)


async def choose(pilot, path, place, task_id):
    if place == "page":
        await open_task(pilot, task_id)
        return
    view, _, how = place.partition("/")
    row = {"events": f"awaited\0{EVENT}", "failures": "ValueError"}.get(place)
    await go_to(pilot, NUMBERS[view], row or run_of(path, task_id)["run_id"])
    if how == "all":
        await pilot.press("asterisk")


def test_the_table_has_every_view_that_offers_these_keys():
    for action, places in PLACES.items():
        assert {view for view, offered in OFFERED.items() if action in offered} <= set(places)


@pytest.mark.parametrize("is_late", [False, True])
@pytest.mark.parametrize("place", PLACES["emit"])
async def test_an_event_is_emitted_only_if_its_run_still_waits(path, shop, engine, clock, place, is_late):
    async with running(path, clock) as pilot:
        await choose(pilot, path, place, shop.waiting)
        await pilot.press("e")
        await says(pilot, "Wakes   ")
        await pilot.press("1", "ctrl+s")
        if is_late:
            engine.cancel_task(shop.waiting)
        await pilot.press("y")
        await says(pilot, "refused" if is_late else "woke 1 task")
    payloads = [each for (each,) in rows(path, "SELECT payload FROM events WHERE event_name = ?", EVENT)]
    assert payloads == ([] if is_late else ["1"])


@pytest.mark.parametrize("place", PLACES["extend"])
async def test_an_extension_adds_to_each_chosen_lease(path, shop, engine, clock, place):
    other = claim(engine, timeout_secs=90).task_id
    async with running(path, clock) as pilot:
        await choose(pilot, path, place, shop.running)
        await pilot.press("x")
        await confirm(pilot)
    ends = [run_of(path, task_id)["claim_expires_at"][14:19] for task_id in (shop.running, other)]
    assert ends == ["03:00", "03:30" if place.endswith("/all") else "01:30"]


@pytest.mark.parametrize("place", PLACES["extend"])
async def test_the_lease_of_a_later_claim_is_not_extended(path, shop, engine, clock, place):
    engine.cancel_task(shop.pending)
    async with running(path, clock) as pilot:
        await choose(pilot, path, place, shop.running)
        await pilot.press("x")
        clock.advance(61)
        assert claim(engine, worker_id="web2:1:1").task_id == shop.running
        before = run_of(path, shop.running)
        await pilot.press("y")
        await says(pilot, "skipped 1" if place.endswith("/all") else "refused")
    assert run_of(path, shop.running) == before


@pytest.mark.parametrize("place", PLACES["requeue"])
async def test_a_requeue_begins_again_from_the_chosen_step(path, shop, clock, place):
    async with running(path, clock) as pilot:
        await choose(pilot, path, place, shop.failed)
        await pilot.press("R")
        await says(pilot, "↑↓ choose")
        assert ("1 cancelled task" in text(pilot)) == (place == "tasks/all")
        await pilot.press("down", "down")
        await says(pilot, "● Rerun from parse")
        await confirm(pilot)
    kept = rows(path, "SELECT checkpoint_name FROM checkpoints WHERE task_id = ?", shop.failed)
    assert (run_of(path, shop.failed)["state"], [name for (name,) in kept]) == ("pending", ["load"])


@pytest.mark.parametrize("place", PLACES["requeue"])
async def test_a_later_run_is_not_requeued(path, shop, engine, clock, place):
    async with running(path, clock) as pilot:
        await choose(pilot, path, place, shop.failed)
        await pilot.press("R")
        await says(pilot, "↑↓ choose")
        engine.requeue_task(shop.failed)
        engine.cancel_task(shop.failed)
        before = run_of(path, shop.failed)
        await pilot.press(*("2y" if place == "tasks/all" else "y"))
        await until(pilot, lambda: "skipped 1" in text(pilot) or "refused:" in text(pilot))
    assert run_of(path, shop.failed) == before
