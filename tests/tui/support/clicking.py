"""Clicks on words, wherever the screen shows them."""

from tui.support.harness import Screen, caught_up, text


async def click(pilot: Screen, words: str, *, times: int = 1) -> None:
    """Click the last letter of these words, in the last line that has them."""
    *_, (y, line) = (each for each in enumerate(text(pilot).splitlines()) if words in each[1])
    await pilot.click(offset=(line.index(words) + len(words) - 1, y), times=times)
    await caught_up(pilot)
