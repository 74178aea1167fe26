"""On a large screen every pane has a frame and a title, and the frames cost no content."""

import re

import pytest

from dura_tui.settings.view_registry import VIEW_SPECS
from tui.support.harness import Screen, caught_up, fill, gone, running, says, table, text, until, view

pytestmark = [pytest.mark.sqlite, pytest.mark.slow]

FRAMED = (120, 35)


def titles(pilot: Screen, corners: str = "╭┏") -> list[str]:
    """The first word of the title of each frame that begins with one of these corners."""
    return re.findall(rf"[{corners}][─━] (\w+)", text(pilot))


def thin(pilot: Screen) -> str:
    """What the screen shows, with thin lines for heavy ones. Which are drawn depends on the terminal's colours."""
    return text(pilot).translate(str.maketrans("┏┓┗┛━┃", "╭╮╰╯─│"))


async def shows(pilot: Screen, *words: str) -> None:
    await until(pilot, lambda: all(word in thin(pilot) for word in words))


async def resize(pilot: Screen, width: int, height: int) -> None:
    await pilot.resize_terminal(width, height)
    await until(pilot, lambda: view(pilot).outer_size.width == width)
    await caught_up(pilot)


async def test_panes_have_frames_from_120_by_35(path, engine, clock) -> None:
    fill(engine)
    async with running(path, clock, size=FRAMED) as pilot:
        await until(pilot, lambda: titles(pilot)[:1] == ["Problems"])
        for size in ((119, 35), (120, 34)):
            await resize(pilot, *size)
            await until(pilot, lambda: not titles(pilot))
            await says(pilot, "\n Queues ")


async def test_the_frame_of_each_list_has_its_name_and_its_caption(path, engine, clock) -> None:
    async with running(path, clock, size=FRAMED) as pilot:
        for spec in VIEW_SPECS:
            await pilot.press(spec.key)
            assert titles(pilot)[0] == ("Namespaces" if spec.name == "state" else spec.label)
        await pilot.press("3")
        view(pilot).set_filter("[b]x")
        await shows(pilot, "╭─ Leases  0 match   filter [b]x ─")
        assert text(pilot).count("0 match") == 1


@pytest.mark.parametrize("colours", ["none", "sixteen"])
async def test_with_few_colours_the_focused_frame_is_heavy(path, engine, clock, monkeypatch, colours) -> None:
    fill(engine)
    if colours == "none":
        monkeypatch.setenv("NO_COLOR", "1")
    async with running(path, clock, size=FRAMED) as pilot:
        pilot.app.set_class(colours == "sixteen", "-sixteen")
        for key, title in (
            ("1", "Problems"),
            ("tab", "Queues"),
            ("7", "Namespaces"),
            ("2", "Queues"),
            ("3", "Leases"),
        ):
            await pilot.press(key)
            await until(pilot, lambda title=title: titles(pilot, "┏") == [title])
        assert len(titles(pilot, "╭")) >= 1


async def test_a_click_in_a_framed_table_selects_the_row_under_the_pointer(path, engine, clock) -> None:
    fill(engine)
    async with running(path, clock, size=FRAMED) as pilot:
        await pilot.press("5")
        for row in (1, 0):
            await pilot.click(table(pilot), offset=(20, 1 + row))
            await until(pilot, lambda row=row: table(pilot).cursor_row == row)


async def test_from_190_columns_a_long_list_has_its_task_beside_it_until_f_hides_it(
    path, engine, clock
) -> None:
    for number in range(30):
        engine.spawn_task(name="resize_photo", params={"file": f"{number}-{'long-' * 12}"})
    async with running(path, clock, size=(189, 35)) as pilot:
        await pilot.press("5")
        assert titles(pilot) == ["Tasks"]
        await pilot.resize_terminal(190, 35)
        await shows(pilot, "╮╭─", "F hide task")
        await pilot.press("F")
        await gone(pilot, "F hide task")
        assert (view(pilot).id, view(pilot).outer_size.width) == ("tasks", 190)
        # The task stays hidden while the user opens it and comes back.
        await pilot.press("enter", "escape")
        await says(pilot, "F show task")
        assert titles(pilot) == ["Tasks"]
        await pilot.press("F")
        await shows(pilot, "╮╭─", "F hide task")
