"""An operator presses random keys while tasks advance and a colleague acts. Only what they chose is acted on.

The judge reads the rendered screen and the store, and none of the monitor's records.
"""

import re
from random import Random

import pytest

from support.runner.searching import usual_or_new
from support.stores.stores import rows
from tui.support.harness import in_dialog, running, table, text, type_over
from tui.support.office import WAIT, Office, confirm, has_dialog, refresh

pytestmark = [pytest.mark.search, pytest.mark.slow]

SLEEPING, TASKS, EVENTS = "458"
TASK = re.compile(r"n\d{3}")


@pytest.mark.parametrize("seed", usual_or_new([5, 7, 9]))
async def test_the_monitor_acts_only_on_what_the_chosen_rows_showed(path, engine, clock, seed):
    dice, office = Random(seed), Office(engine)
    office.spawn("expense", "post", "hire")
    async with running(path, clock, size=(110, 44)) as pilot:
        for view in (SLEEPING, SLEEPING, *dice.choices([SLEEPING, TASKS, EVENTS], k=2)):
            office.spawn(*dice.choices(["expense", "expense", "post", "hire"], k=2))
            await Round(pilot, office, dice).play(view)


class Round:
    """The operator looks at a view, chooses rows, and acts once."""

    def __init__(self, pilot, office, dice):
        self.pilot, self.office, self.dice = pilot, office, dice
        self.chosen = set()
        """What the rows showed at the moments when they were chosen."""

    async def play(self, view):
        pilot, dice = self.pilot, self.dice
        await pilot.press(view)
        await refresh(pilot)
        if is_filtered := dice.random() < 0.3:
            await pilot.press("slash")
            await type_over(pilot, dice.choice(["_ok", "ed:", "n10"]))
            await pilot.press("enter")
        keys = dice.choices(["j", "G", "s"], k=dice.randrange(3))
        keys += dice.choice([[], ["asterisk"], ["asterisk", "space"], ["space"] * 3, ["space", "G", "V"]])
        for key in keys:
            await self.press(key)
            if dice.random() < 0.4:
                self.others_act()
                await refresh(pilot)
        await self.act()
        await pilot.press("u", *["escape"] * is_filtered)

    async def press(self, key):
        before, here = self.marked(), self.under_cursor()
        await self.pilot.press(key)
        if has_dialog(self.pilot):  # It offers the orders.
            await self.pilot.press(*["down"] * self.dice.randrange(3), "enter")
        elif key == "space":
            self.chosen = self.chosen - here if here <= before else self.chosen | here
        elif key in ("asterisk", "V"):
            self.chosen |= self.marked() - before
        await refresh(self.pilot)

    async def act(self):
        pilot, office = self.pilot, self.office
        if "u unmark" not in text(pilot) and not self.marked():
            self.chosen = self.under_cursor()
        asks = len(self.chosen) == 1 and re.search("team_ok|board_ok", *self.chosen)
        key = self.dice.choice("iiic" if asks else "eeec")
        # A cancellation means the task, and `*` marks the rows that come later too.
        tasks = _tasks_of(self.chosen | self.marked())
        written, cancelled, frame = office.written_by_the_monitor(), office.cancelled(), text(pilot)
        await pilot.press(key)
        asked = in_dialog(pilot) if has_dialog(pilot) else ""
        if is_disturbed := self.dice.random() < 0.3:
            self.others_act()
        still_open = self.chosen & {*self.questions(), *self.events()}
        can_end = still_open & set(self.questions() if key == "i" else self.events())
        if asked and key == "i":
            await pilot.press("down", "y")
        elif asked and "Give the event a name" not in asked:
            await confirm(pilot, payload=key == "e")
        while has_dialog(pilot):
            await pilot.press("escape")
        office.work()
        written = office.written_by_the_monitor() - written
        assert written <= self.chosen, f"{frame}\n{asked}"
        assert office.cancelled() - cancelled <= (tasks if key == "c" else set()), f"{frame}\n{asked}"
        # What the dialog has named is really done, unless a colleague was quicker.
        if key == "c":
            named = _tasks_of([asked]) & _tasks_of(still_open)
            assert not named or office.cancelled() - cancelled or is_disturbed, f"{frame}\n{asked}"
        elif asked:
            named = {each for each in can_end if key == "i" or each in asked}
            assert _tasks_of(named) <= _tasks_of(written), f"{frame}\n{asked}"

    def questions(self):
        return {each.question: each.task_id for each in self.office.engine.open_questions()}

    def events(self):
        query = "SELECT event_name FROM waits JOIN runs USING (run_id) WHERE question IS NULL AND state = 'sleeping'"
        return [event for (event,) in rows(self.office.engine.db_path, query)]

    def others_act(self):
        """A colleague ends a wait, preferably a chosen one. The workers may not have got to it yet."""
        engine = self.office.engine
        questions = self.questions()
        events = rows(engine.db_path, "SELECT event_name FROM waits WHERE question IS NULL")
        waits = sorted([*questions, *(event for (event,) in events)])
        if waits := [each for each in waits if each in self.chosen] or waits:
            wait = self.dice.choice(waits)
            if wait in questions:
                engine.answer_question(task_id=questions[wait], answer=True, actor="colleague")
            else:
                self.office.approve(wait)
        if self.dice.random() < 0.8:
            self.office.work()

    def lines(self):
        left, top, right, bottom = table(self.pilot).content_region.corners
        return [
            strip.crop(left, right)
            for strip in self.pilot.app.screen._compositor.render_strips()[top + 1 : bottom]
        ]

    def marked(self):
        return {_subject(line) for line in self.lines() if line.text.startswith("*")}

    def under_cursor(self):
        cursor = table(self.pilot).get_component_rich_style("table--cursor")
        looks = cursor.bgcolor, cursor.reverse
        styles = ((line, next(iter(line)).style) for line in self.lines())
        return {_subject(line) for line, style in styles if (style.bgcolor, style.reverse) == looks}


def _tasks_of(texts):
    return set(TASK.findall(" ".join(texts)))


def _subject(line):
    """The event or question in a row, which has its task's number. Otherwise just that number."""
    found = WAIT.search(line.text) or TASK.search(line.text)
    return found[0] if found and "✓ emitted" not in line.text else ""
