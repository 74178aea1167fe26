"""The settings: their file, their effects, and the messages for errors in them."""

import re
from pathlib import Path

import pytest
from textual.keys import _character_to_key

from dura import DurableEngine
from dura_tui.cli import make_parser
from dura_tui.settings.config import Settings, SettingsError, default_text, load, parse
from dura_tui.settings.keys import DEFAULT_KEYMAP, KEYS, MOVING, as_textual, displayed
from support.processes.waiting import wait_until
from support.stores.clocks import ManualClock
from support.stores.stores import Address
from tui.support.far_end import Terminal
from tui.support.harness import fill, monitor, running, says, table, text, until, view

pytestmark = pytest.mark.sqlite


def faults(settings: str) -> list[str]:
    with pytest.raises(SettingsError) as caught:
        parse(settings, "c.toml")
    return str(caught.value).splitlines()


# --- the file --------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("colours", "theme"),
    [
        *((each, "dura-light") for each in ("0;15", "0;7", "0;default;15", "12;11")),
        *((each, "dura-dark") for each in ("15;0", "7;8", "15;default", "", "15", "0;255", "0;²")),
    ],
)
def test_a_light_terminal_gets_the_light_theme_unless_a_theme_is_set(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path, colours: str, theme: str
) -> None:
    monkeypatch.setenv("COLORFGBG", colours)
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path))
    assert load(None).theme == parse("utc = true", "c.toml").theme == theme
    assert parse('theme = "dura-dark"', "c.toml").theme == "dura-dark"


def test_the_printed_settings_are_the_defaults() -> None:
    printed = parse(default_text(), "printed")
    assert (printed.seconds, printed.theme, printed.alerts) == (1.0, "dura-dark", ())
    assert printed.keymap.as_textual() == {}


def test_every_printed_line_means_what_it_shows_once_its_mark_is_taken_away() -> None:
    text = re.sub(r"(?m)^#(?=[a-z-]+ = )", "", default_text())
    settings = parse(text, "printed")
    assert settings == Settings(refresh=1, alerts=settings.alerts, keymap=settings.keymap)
    assert [alert.measure.name for alert in settings.alerts] == [
        "oldest-due", "failures-per-minute", "wal-size",
    ]  # fmt: skip
    for key in (*KEYS, *MOVING):
        assert settings.keymap.keys(key) == DEFAULT_KEYMAP.keys(key)


def test_a_boolean_setting_may_be_a_word_or_a_digit() -> None:
    settings = parse('mouse = "no"\nutc = 1', "c.toml")
    assert (settings.mouse, settings.utc) == (False, True)


def test_a_missing_file_is_the_defaults_unless_it_was_asked_for(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path))
    assert load(None).theme == "dura-dark"
    with pytest.raises(SettingsError, match="no such file"):
        load(str(tmp_path / "none.toml"))
    (tmp_path / "dura-tui").mkdir()
    (tmp_path / "dura-tui" / "config.toml").write_text('theme = "dura-light"')
    assert load(None).theme == "dura-light"


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16"])
def test_a_file_is_read_as_windows_saves_it(tmp_path: Path, encoding: str) -> None:
    file = tmp_path / "config.toml"
    file.write_text('slow = true\n[keys]\nquit = "o\u0308"\n', encoding, newline="\r\n")
    settings = load(str(file))
    assert (settings.slow, settings.keymap.for_action("quit")) == (True, "ö")


@pytest.mark.parametrize("written", ["0.5", ".5", "5e-1", "0,5", "500ms", "0.5 s"])
def test_the_time_between_looks_is_written_as_any_duration(written: str) -> None:
    assert parse(f'refresh = "{written}"', "c").seconds == 0.5
    assert make_parser().parse_args(["s.db", "--refresh", written]).refresh == 0.5


# --- what is refused -------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("settings", "said"),
    [
        ("slow = true\nthme = 1", "c.toml: there is no setting 'thme'; did you mean 'theme'?"),
        (
            "zzz = 1",
            "c.toml: there is no setting 'zzz'; `dura-tui --print-config` lists the valid names",
        ),
        ('\n\ntheme = "pink"', "c.toml: theme: 'pink' is not one of dura-dark, dura-light"),
        ("refresh = 0", "c.toml: refresh: '0' is not a number of seconds from 0.1 to 3600"),
        ("refresh = true", "c.toml: refresh: 'True' is not"),
        ('mouse = "maybe"', "c.toml: mouse: "),
        ("keys = 3", "c.toml: keys must be a table: write [keys]"),
        (
            "[keys]\n# freeze\nfreez = 'p'",
            "c.toml: there is no key setting 'freez'; did you mean 'freeze'?",
        ),
        ("[keys]\nfreeze = 3", "c.toml: freeze: write a key, or several"),
        ("[keys]\nfreeze = 'f99'", "c.toml: freeze: 'f99' is not a key: write one character"),
        ("[keys]\nfreeze = 'enter'", "c.toml: 'enter' cannot be assigned to freeze"),
        (
            "[keys]\nfreeze = 'f3'\nquit = 'f3'",
            "c.toml: 'f3' is assigned to both freeze and quit: assign a different key",
        ),
        ("keys.freeze = 'f99'", "c.toml: freeze: 'f99' is not a key"),
        ('refresh = "2h"', "c.toml: refresh: '2h' is not a number of seconds from 0.1 to 3600"),
        ("[alerts]\nwall = 3", "c.toml: there is no alert 'wall'; did you mean 'wal-size'?"),
        ("[alerts]\noldest-due = 'x'", "c.toml: oldest-due: 'x' is not a duration"),
        ("[alerts]\nwal-size = '3 bits'", "c.toml: wal-size: '3 bits' is not a size"),
        (
            "[alerts]\nfailures-per-minute = true",
            "c.toml: failures-per-minute: 'True' is not a number",
        ),
    ],
)
def test_what_is_wrong_is_reported_with_its_name_and_what_to_write(settings: str, said: str) -> None:
    [line] = faults(settings)
    assert line.startswith(said)


def test_all_that_is_wrong_is_reported_at_once() -> None:
    lines = faults("thme = 1\n[keys]\nfoo = 'x'\nsort = 'f99'")
    for name, line in zip(("thme", "foo", "sort"), lines, strict=True):
        assert name in line


def test_two_keys_may_change_places() -> None:
    assert parse("[keys]\nfreeze = 'r'\nrefresh = 'p'", "c").keymap.as_textual() == {
        "freeze": "r",
        "refresh": "p",
    }


def test_what_is_not_toml_is_reported_with_its_place() -> None:
    assert "at line 2" in faults("slow = true\nrefresh = = 1")[0]


@pytest.mark.parametrize("settings", ["refresh = " + "9" * 5000, "refresh = " + "[" * 5000])
def test_what_is_too_large_or_too_deep_to_be_read_is_not_toml(settings: str) -> None:
    [line] = faults(settings)
    assert line.startswith("c.toml: not valid TOML: ")


def test_a_number_that_cannot_be_written_in_digits_is_reported() -> None:
    [line] = faults("refresh = 0x" + "f" * 5000)
    assert line.startswith("c.toml: refresh: ")


def test_wrong_settings_start_nothing(path: Address, tmp_path: Path) -> None:
    DurableEngine(path).close()
    wrong = tmp_path / "wrong.toml"
    wrong.write_text("slow = 2")
    terminal = Terminal("-m", "dura_tui", path, "--config", wrong, size=(200, 5))
    try:
        assert terminal.process.wait(60) == 2
        wait_until(lambda: "--config /dev/null" in terminal.shown().text)
        assert f"dura-tui: {wrong}: slow: " in terminal.shown().text
        assert b"\x1b" not in terminal.output
    finally:
        terminal.end()


# --- keys ------------------------------------------------------------------------------------------------------------


def test_keys_are_called_as_textual_calls_them() -> None:
    for code in range(0x21, 0x7F):
        assert as_textual(chr(code)) == _character_to_key(chr(code))
        assert displayed(as_textual(chr(code))) == chr(code)


@pytest.mark.parametrize(
    ("written", "key", "shown"),
    [
        ("esc", "escape", "esc"),
        ("^d", "ctrl+d", "^d"),
        ("Ctrl+D", "ctrl+d", "^d"),
        ("F5", "f5", "f5"),
        ("PgDn", "pagedown", "pagedown"),
        ("^", "circumflex_accent", "^"),
        ("+", "plus", "+"),
    ],
)
def test_keys_are_read_as_people_write_them(written: str, key: str, shown: str) -> None:
    assert (as_textual(written), displayed(key)) == (key, shown)


def test_the_table_of_keys_shows_them_as_they_are() -> None:
    for key in (*KEYS, *MOVING):
        assert key.shown == displayed(key.keys.split(",")[0])
    assert list(DEFAULT_KEYMAP.conflicts()) == []
    names = [key.id for key in (*KEYS, *MOVING)]
    assert len(set(names)) == len(names)


async def test_changed_keys_act_and_are_shown_everywhere(
    path: Address, engine: DurableEngine, clock: ManualClock
) -> None:
    fill(engine)
    settings = parse("[keys]\ntasks = 'f4'\nfreeze = 'f3'\ndown = 'J'\nhelp = 'f1'", "c")
    async with running(path, clock, size=(130, 24), settings=settings) as pilot:
        await pilot.press("5")
        await pilot.pause()
        assert view(pilot).id == "overview"
        await pilot.press("f4")
        await until(pilot, lambda: view(pilot).id == "tasks" and table(pilot).row_count > 1)
        await says(pilot, "f3 freeze", "f1 help")
        assert "f4" in text(pilot).splitlines()[1]
        await pilot.press("J")
        assert table(pilot).cursor_row == 1
        await pilot.press("j")
        assert table(pilot).cursor_row == 1
        await pilot.press("down")
        assert table(pilot).cursor_row == 2
        await pilot.press("f3")
        assert monitor(pilot).store.frozen
        await pilot.press("f1", "G")
        await says(pilot, "f1")
        await pilot.press("escape", "f4")
        await until(pilot, lambda: len(pilot.app.screen_stack) == 1)
        assert view(pilot).id == "tasks"


async def test_the_help_of_each_view_names_the_keys_as_they_are(
    path: Address, engine: DurableEngine, clock: ManualClock
) -> None:
    fill(engine)
    settings = parse("[keys]\njump = 'f6'\nwake = 'f7'", "c")
    async with running(path, clock, size=(130, 50), settings=settings) as pilot:
        await pilot.press("6", "question_mark")
        await says(pilot, "f6  offers to group the failures")
        await pilot.press("escape", "4", "question_mark")
        await says(pilot, "f7  wakes a task that is delayed")
