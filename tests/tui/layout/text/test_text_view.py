"""Long lines are wrapped, between words where possible, and no text is lost."""

import pytest
from rich.cells import cell_len
from textual.app import App, ComposeResult

from dura.monitor.format.cells import cell, plain
from dura_tui.widgets import wrapping
from dura_tui.widgets.text_view import TextView
from dura_tui.widgets.wrapping import wrap
from tui.support.settling import settled

PROSE = "Running runs, the lease that runs out first on top. RECL counts leases of this attempt."


def test_prose_is_broken_between_words() -> None:
    assert [plain(line) for line in wrap(cell(PROSE), 30)] == [
        "Running runs, the lease that ",
        "runs out first on top. RECL ",
        "counts leases of this attempt.",
    ]


@pytest.mark.parametrize("width", [1, 2, 7, 30, 200])
@pytest.mark.parametrize("text", [PROSE, "x" * 90, "漢字" * 20, "", " " * 40])
def test_every_line_fits_and_all_of_the_text_is_there(width: int, text: str) -> None:
    pieces = ((text[:10], "red"), (text[10:], ""))
    lines = [plain(line) for line in wrap(pieces, width)]
    assert "".join(lines) == text
    assert all(cell_len(line) <= max(width, 2) for line in lines)


def test_a_long_line_is_measured_once(monkeypatch: pytest.MonkeyPatch) -> None:
    """A value of one line may be 400,000 characters long."""
    measured: list[int] = []

    def noted(text: str) -> int:
        measured.append(len(text))
        return cell_len(text)

    monkeypatch.setattr(wrapping, "cell_len", noted)
    wrap(cell("x" * 100_000), 100)
    assert sum(measured) <= 100_000


class TextApp(App[None]):
    def compose(self) -> ComposeResult:
        yield TextView()


async def test_nothing_is_drawn_before_there_is_a_width_to_draw_to() -> None:
    app = TextApp()
    async with app.run_test(size=(40, 8)):
        later = TextView()
        later.show_lines([cell(PROSE)])
        assert later.virtual_size.height == 0
        await app.mount(later)
        await settled(app)
        assert later.virtual_size.height == 3


def shown(app: App[None]) -> list[str]:
    """The text as it is drawn, without the scroll bar."""
    width = app.query_one(TextView).scrollable_content_region.width
    return [strip.text[:width].rstrip() for strip in app.screen._compositor.render_strips()]


async def test_every_character_can_be_scrolled_into_view_at_every_width() -> None:
    """Lines that end around the edge are those that a scroll bar which comes late would cut."""
    app = TextApp()
    async with app.run_test(size=(40, 8)) as pilot:
        view = app.query_one(TextView)
        for width in (40, 23):
            await pilot.resize_terminal(width, 8)
            for longest in (width - 2, width - 1, width, 2 * width):
                lines = [f"{place:02}" + "x" * (longest - 2 - place % 3) for place in range(12)]
                view.show_lines([cell(line) for line in lines])
                await settled(app)
                seen = shown(app)
                for line in range(1, view.max_scroll_y + 1):
                    view.scroll_to(y=line, animate=False)
                    await settled(app)
                    seen.append(shown(app)[-1])
                assert "".join(seen) == "".join(lines)


async def test_the_end_key_shows_the_last_line_once_its_movement_is_over() -> None:
    app = TextApp()
    async with app.run_test(size=(40, 8)) as pilot:
        view = app.query_one(TextView)
        view.focus()
        for count in range(9, 30, 7):
            view.show_lines([cell(f"line {place}") for place in range(count)])
            await settled(app)
            await pilot.press("G")
            await pilot.wait_for_animation()
            await settled(app)
            assert shown(app)[-1] == f"line {count - 1}"
            await pilot.resize_terminal(41 - count % 2, 8)
            await settled(app)
            assert shown(app)[-1] == f"line {count - 1}"


def test_a_line_that_is_wrapped_by_words_breaks_at_an_early_space() -> None:
    line = cell("run --with-children")
    assert [plain(each) for each in wrap(line, 16)] == ["run --with-child", "ren"]
    assert [plain(each) for each in wrap(line, 16, by_words=True)] == ["run ", "--with-children"]
