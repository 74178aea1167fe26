"""An empty view says in its centre what would appear there."""

import pytest

from dura_tui.settings.view_registry import VIEW_SPECS
from tui.support.harness import gone, running, says, unbroken, view

pytestmark = pytest.mark.sqlite


async def test_every_empty_view_says_what_it_is_for(path, engine, clock) -> None:
    async with running(path, clock) as pilot:
        for spec in VIEW_SPECS:
            await pilot.press(spec.key)
            sentence = view(pilot).WILL_APPEAR
            assert sentence
            await says(pilot, sentence[:30])


async def test_the_sentence_wraps_and_is_left_out_while_a_filter_is_set(path, engine, clock) -> None:
    async with running(path, clock, size=(40, 12)) as pilot:
        await pilot.press("3")
        assert view(pilot).WILL_APPEAR in unbroken(pilot)
        view(pilot).set_filter("x")
        await says(pilot, "Nothing matches the filter.")
        await gone(pilot, "appear here")
        await pilot.press("escape")
        await says(pilot, "appear here")
