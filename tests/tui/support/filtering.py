"""Types filters, and reads which tasks they list."""

from pathlib import Path

import pytest

from tui.support.harness import Screen, monitor, table


@pytest.fixture(autouse=True)
def kept(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """Where filters are saved in this test."""
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path / "config"))
    return tmp_path / "config" / "dura-tui" / "filters.json"


def names(pilot: Screen) -> list[str]:
    """The tasks that are listed, in their order."""
    return [record.name for record in table(pilot).records.values()]


async def type_filter(pilot: Screen, line: str) -> None:
    await pilot.press("slash")
    focused = monitor(pilot).focused
    assert focused is not None
    focused.value = line  # type: ignore[attr-defined]
    await pilot.press("enter")
