"""The tutorial of 2.13.0 works from top to bottom. The wording and the layout of dura's commands may change."""

import pytest

from docs.support.pages import masked
from docs.support.reader import reading
from releases.manual.manuals import RELEASED
from releases.manual.tutorial import follow

pytestmark = [pytest.mark.crash, pytest.mark.slow]

FACTS = (
    "pending", "completed", "ord_1", "charge", "pack", '"ch_ord_1"', "Ship ord_2?", "Ship ord_3?", 'was="charge"',
)  # fmt: skip
"""A command of dura has to print each of these that it prints on the page."""


def compare(command, expected, shown):
    if command.startswith("dura "):
        shown = shown.replace("○ ready", "○ pending")  # The changelog has an upgrade step for this word.
        assert [fact for fact in FACTS if fact in expected and fact not in shown] == [], shown
    else:
        assert masked(shown) == masked(expected), shown


def test_the_orders_survive_a_kill_wait_for_answers_and_are_checked_before_a_deploy():
    with reading(RELEASED.blocks("docs/tutorial.md"), compare) as reader:
        follow(reader)
