"""Several stores in one monitor. Each keeps its view, filter and dialogs, and none delays another."""

import json
import shutil
from collections.abc import Iterator
from pathlib import Path

import pytest
from textual.events import Key

from dura import DurableEngine
from dura.base.store_address import short_name
from dura_tui.background_reader import short_names
from dura_tui.cli import main
from dura_tui.settings.alerts import parse_alert
from dura_tui.settings.bookmarks import Bookmark
from dura_tui.settings.config import Settings
from support.processes.waiting import wait_until
from support.stores.clocks import ManualClock
from support.stores.stores import Address, plain, rows
from tui.support.far_end import Terminal
from tui.support.harness import Screen, fill, go_to, monitor, running, says, table, text, until

pytestmark = [pytest.mark.sqlite, pytest.mark.slow]

STORES = 1
"""The line of the screen that names the stores."""


@pytest.fixture
def mail(tmp_path: Path, clock: ManualClock) -> Iterator[DurableEngine]:
    """Another store than that of the fixture `engine`."""
    engine = DurableEngine(tmp_path / "mail.db", clock=clock)
    yield engine
    engine.close()


def stores(pilot: Screen) -> str:
    return text(pilot).splitlines()[STORES]


async def test_one_store_has_no_line_of_stores(
    engine: DurableEngine, path: Address, clock: ManualClock
) -> None:
    fill(engine)
    async with running(path, clock) as pilot:
        assert "Overview" in stores(pilot)
        await pilot.press("ctrl+g")
        await says(pilot, "only one store is open")


async def test_a_key_a_click_and_the_palette_go_to_another_store(
    engine: DurableEngine, path: Address, mail: DurableEngine, clock: ManualClock
) -> None:
    fill(engine)
    mail.spawn_task(name="send_letter", params=None, queue="letters")
    async with running(path, clock, others=[Path(mail.db_path)]) as pilot:
        await pilot.press("ctrl+g")
        await says(pilot, "letters")
        assert "resize_image" not in text(pilot)
        await pilot.click(offset=(stores(pilot).index(short_name(str(path))), STORES))
        await says(pilot, "resize_image")
        await pilot.press("ctrl+p", *"mail", "enter")
        await says(pilot, "letters")


async def test_each_store_keeps_its_view_filter_cursor_marks_and_dialog(
    engine: DurableEngine, path: Address, mail: DurableEngine, clock: ManualClock
) -> None:
    shop = fill(engine)
    letters = [mail.spawn_task(name="send_letter", params=None, queue="letters").task_id for _ in range(3)]
    async with running(path, clock, others=[Path(mail.db_path)]) as pilot:
        await pilot.press("5", "slash", *"state:pending", "enter")
        await until(pilot, lambda: table(pilot).keys == (shop.pending,))
        await pilot.press("space", "c")
        await says(pilot, f"{short_name(str(path))} · Cancel")
        await pilot.press("ctrl+g")
        await says(pilot, "letters")
        await go_to(pilot, "5", letters[1])
        await pilot.press("ctrl+g")
        await says(pilot, f"{short_name(str(path))} · Cancel")
        await pilot.press("escape")
        await says(pilot, "state:pending")
        assert list(table(pilot).marks.by_key) == [shop.pending]
        await pilot.press("ctrl+g")
        await until(pilot, lambda: table(pilot).key == letters[1])
        assert not table(pilot).marks


async def test_an_action_goes_to_the_store_whose_dialog_it_is_and_nowhere_else(
    engine: DurableEngine, path: Address, mail: DurableEngine, clock: ManualClock
) -> None:
    for each in (engine, mail):
        each.set_state(namespace="feeds", key="cursor", value=1)
    async with running(path, clock, others=[Path(mail.db_path)]) as pilot:
        await pilot.press("ctrl+g", "7")
        await until(pilot, lambda: "feeds" in text(pilot))
        await pilot.press("tab")
        await until(pilot, lambda: table(pilot).key is not None)
        await pilot.press("D")
        await says(pilot, "mail.db · Delete")
        await pilot.press("y")
        await until(pilot, lambda: mail.get_state(namespace="feeds", key="cursor") is None)
    assert engine.get_state(namespace="feeds", key="cursor") == 1
    audits = "SELECT count(*) FROM dura_audit"
    assert [rows(file, audits) for file in (path, Path(mail.db_path))] == [[(0,)], [(1,)]]


async def test_an_action_that_ends_while_another_store_is_shown_closes_its_dialog_later(
    engine: DurableEngine, path: Address, mail: DurableEngine, clock: ManualClock
) -> None:
    shop = fill(engine)
    async with running(path, clock, others=[Path(mail.db_path)]) as pilot:
        await go_to(pilot, "5", shop.pending)
        with plain(path) as other:
            other.execute("BEGIN IMMEDIATE")
            await pilot.press("c")
            for key in ("y", "ctrl+g"):  # `press` would wait for the action.
                monitor(pilot).post_message(Key(key, None))
            await until(pilot, lambda: monitor(pilot).store.name == "mail.db")
            other.execute("ROLLBACK")
        left = monitor(pilot).stores[0]
        await until(pilot, lambda: left.late)
        assert len(monitor(pilot).screen_stack) == 1
        await pilot.press("ctrl+g")
        await until(pilot, lambda: len(monitor(pilot).screen_stack) == 1 and not left.late)
        await says(pilot, "✓")
    assert engine.get_task(shop.pending).state == "cancelled"


async def test_a_store_in_the_background_is_marked_when_it_needs_somebody(
    engine: DurableEngine, path: Address, mail: DurableEngine, clock: ManualClock
) -> None:
    mail.spawn_task(name="send_letter", params=None, queue="letters")
    clock.advance(120)
    async with running(path, clock, others=[Path(mail.db_path)]) as pilot:
        # Its one task waits, and there is no worker.
        await until(pilot, lambda: "mail.db ▲1" in stores(pilot))
        assert f"{short_name(str(path))} ▲" not in stores(pilot)


@pytest.mark.posix(reason="Windows does not remove a file that the monitor has open")
async def test_a_store_that_disappears_is_marked_and_the_others_go_on(
    engine: DurableEngine, path: Address, mail: DurableEngine, clock: ManualClock
) -> None:
    mail.close()
    async with running(path, clock, others=[Path(mail.db_path)]) as pilot:
        for file in Path(mail.db_path).parent.glob("mail.db*"):
            file.unlink()
        await until(pilot, lambda: "mail.db ✗" in stores(pilot))
        assert monitor(pilot).trouble is None
        engine.spawn_task(name="job", params=None, queue="still_seen")
        await says(pilot, "still_seen")
        await pilot.press("ctrl+g")
        await says(pilot, "Trying again")
        await pilot.press("ctrl+g")
        await says(pilot, "still_seen", "● live")


async def test_an_alert_rings_for_a_store_in_the_background(
    engine: DurableEngine,
    path: Address,
    mail: DurableEngine,
    clock: ManualClock,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    mail.spawn_task(name="send_letter", params=None, queue="letters")
    clock.advance(600)
    settings = Settings(alerts=(parse_alert("oldest-due>5m"),))
    rung: list[str] = []
    monkeypatch.setattr("dura_tui.app.DuraApp.bell", lambda _: rung.append("bell"))
    async with running(path, clock, others=[Path(mail.db_path)], settings=settings) as pilot:
        await until(pilot, lambda: rung)


async def test_many_stores_fit_and_the_one_that_is_shown_is_named(
    engine: DurableEngine, path: Address, clock: ManualClock, tmp_path: Path, empty_store: Path
) -> None:
    others = [shutil.copy(empty_store, tmp_path / f"a_rather_long_name_{number}.db") for number in range(12)]
    async with running(path, clock, others=others, size=(40, 10)) as pilot:
        for _ in range(3):
            await pilot.press("ctrl+g")
        assert "2.db" in stores(pilot)


def test_stores_are_called_by_what_tells_them_apart() -> None:
    assert short_names(["/a/x.db", "/b/x.db", "/b/y.db"]) == ["a/x.db", "b/x.db", "y.db"]
    servers = ["postgresql://ann:pw@a/shop", "postgresql://b/shop", "postgresql://b/shop?schema=mail"]
    assert short_names(servers) == ["a/shop", "b/shop", "shop.mail"]


def test_all_files_that_cannot_be_shown_are_named_before_the_screen_opens(
    path: Address, tmp_path: Path
) -> None:
    DurableEngine(path).close()
    (tmp_path / "text.db").write_text("no store " * 100)
    terminal = Terminal("-m", "dura_tui", path, tmp_path / "text.db", tmp_path / "missing.db", size=(200, 24))
    try:
        wait_until(lambda: terminal.process.poll() is not None)
        wait_until(lambda: b"missing.db" in terminal.output)
        assert terminal.process.returncode == 1
        assert b"text.db" in terminal.output
        assert b"\x1b[?1049h" not in terminal.output
    finally:
        terminal.end()


def test_several_stores_are_printed_one_after_the_other(
    path: Address, mail: DurableEngine, capsys: pytest.CaptureFixture[str]
) -> None:
    DurableEngine(path).close()
    assert main([str(path), mail.db_path, "--json"]) == 0
    lines = capsys.readouterr().out.replace("}\n{", "}\0{").split("\0")
    assert [json.loads(line)["file"]["path"] for line in lines] == [str(path), mail.db_path]
    assert main([str(path), "missing.db", mail.db_path, "--once"]) == 1
    printed = capsys.readouterr()
    assert printed.out.index(str(path)) < printed.out.index("mail.db")
    assert "missing.db" in printed.err


def test_a_task_is_followed_in_one_store(capsys: pytest.CaptureFixture[str]) -> None:
    with pytest.raises(SystemExit):
        main(["a.db", "b.db", "--watch", "0192"])
    assert "one path" in capsys.readouterr().err


async def test_the_first_view_its_filter_and_read_only_are_for_all_stores(
    engine: DurableEngine, path: Address, mail: DurableEngine, clock: ManualClock
) -> None:
    mail.spawn_task(name="send_letter", params=None, queue="letters")
    mail.spawn_task(name="print_letter", params=None)
    start = Bookmark("tasks", "name:send_*")
    async with running(path, clock, others=[Path(mail.db_path)], start=start, read_only=True) as pilot:
        await pilot.press("ctrl+g")
        await says(pilot, "send_letter", "READ-ONLY", "name:send_*")
        assert table(pilot).row_count == 1
