"""Compares every view and dialog with a stored picture, cell by cell.

If a difference is intended, update the pictures with `make pictures`, and review the diff of `tests/tui/snapshots/pictures`. Each file there is a
screen as text with the style of every cell in each theme (see `picture`).
"""

import os
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from difflib import unified_diff
from pathlib import Path
from typing import Final

import pytest
from textual.widgets import Input, TextArea

from dura import DurableEngine
from dura.monitor.format import cells
from dura.records import Want
from dura_tui.app import DuraApp
from dura_tui.dialogs.actions.confirm import ActionDialog
from dura_tui.first_read import FirstLook
from dura_tui.settings.config import Settings
from dura_tui.settings.view_registry import VIEW_SPECS
from dura_tui.views.view import View
from support.stores.stores import dump
from tui.snapshots.picture import Styled, take, written
from tui.support.fixed_store import NOW, SHOWN_PATH, Fixed, make, make_company
from tui.support.harness import Screen, table, until
from tui.support.settling import settled, skipping_frames

pytestmark = pytest.mark.slow

PICTURES: Final = Path(__file__).parent / "pictures"
SIZES: Final = ((80, 24), (200, 50))
THEMES: Final = ("dura-dark", "dura-light", "dura-safe-dark")


@dataclass(frozen=True, slots=True)
class Scene:
    """A picture, and the way to it from the one before."""

    name: str
    keys: str
    """Pressed first, parted by spaces."""
    row: str = ""
    """What the row says that the cursor is then put on; empty to leave it where it is."""
    more: str = ""
    """Pressed last."""
    wide: bool = False
    """Whether a wide screen has another layout, and so a picture of its own: panes side by side, or more columns."""
    history: str = ""
    """The task name whose history is opened before any key is pressed."""


_FAILED: Final = "✗ failed import_catalog"
_WAITING: Final = "◐ sleeping charge_order"

VIEWS: Final = (
    *(Scene(view.name, view.key, wide=True) for view in VIEW_SPECS if view.name != "schedules"),
    Scene("failures-by-step", "6 colon g r o u p enter"),
    Scene("detail", "5", _FAILED, "enter", wide=True),
    Scene("detail-log", "l"),
    Scene("detail-waiting", "escape escape", _WAITING, "enter"),
    Scene("detail-running", "3", "import_catalog", "enter", wide=True),
    Scene("filtered", "5 slash n a m e : i m * enter"),
    Scene("marked", "escape space space"),
    Scene("all-marked", "4 asterisk"),
    Scene("state-found", "u 7 slash c u r enter"),
)
DIALOGS: Final = (
    Scene("emit", "e"),
    Scene("cleanup", "escape C"),
    Scene("finder", "escape colon"),
    Scene("jump", "escape colon 0 1 9 c a c"),
    Scene("sort", "escape 5 s"),
    Scene("saved", "escape f"),
    Scene("requeue", "escape", _FAILED, "R"),
    Scene("reading", "escape enter enter"),
    Scene("filter", "escape escape slash n a m e :"),
    Scene("filter-refused", "x space s t a t e : y enter"),
    Scene("help", "escape 3 question_mark"),
    Scene("extend", "escape", "import_catalog", "x"),
    Scene("cancel", "escape c"),
    Scene("sorted", "escape s 2"),
    Scene("wake", "4", "retries", "w"),
    Scene("many-woken", "escape asterisk w"),
    Scene("answer", "escape u 4", "ord_18", "e"),
    Scene("answer-asked", '" a d a " ctrl+s'),
    Scene("many-requeued", "escape escape 6", "ValueError", "R"),
    Scene("delete", "escape 7", "shop", "tab D"),
    Scene("set", "escape E"),
)
QUESTIONS: Final = (
    Scene("questions", "4"),
    Scene("question", "", "Refund", "i"),
    Scene("question-answered", "down down"),
    Scene("question-form", "escape", "hotel", "i"),
    Scene("question-refused", "tab x"),
    Scene("detail-question", "escape enter"),
)
SCHEDULES: Final = (Scene("schedules", "h"), Scene("run-now", "N"))
STEPS: Final = (
    Scene("sleeping-retries", "4"),
    Scene("detail-throttled", "", "sync_contacts", "enter"),
    Scene("detail-abandoned", "escape 5", "ship_order", "enter"),
    Scene("requeue-abandoned", "R"),
)
POOLS: Final = (
    Scene("detail-held-up", "5", "import_prices", "enter"),
    Scene("start-task", "escape o"),
    Scene("start-task-form", "p r i enter"),
)
CHATS: Final = (Scene("conversation", "5", "chat", "enter"), Scene("send", "m H i"))
HISTORY: Final = (
    Scene("history", "", history="send_receipt", wide=True),
    Scene("history-week", "t t b b", wide=True),
    Scene("history-none", "", history="remind"),
)
RETRIES: Final = (
    Scene("detail-retries", "5", "book_journey", "enter", wide=True),
    Scene("set-result", "H 7"),
)
UNDO: Final = (Scene("undo-question", "5", "pay_order", "i"),)
LONG_NAMES: Final = (
    *(Scene(f"long-{view.name}", view.key, wide=True) for view in VIEW_SPECS if view.key in "123456"),
    Scene("long-detail", "5", "acme", "enter", wide=True),
    Scene("long-requeue", "escape 6 R", wide=True),
)
EMPTY: Final = (Scene("empty", ""), Scene("empty-tasks", "5"))
_TOURS: Final = {
    "retries": RETRIES,
    "history": HISTORY,
    "chats": CHATS,
    "pools": POOLS,
    "steps": STEPS,
    "views": VIEWS,
    "dialogs": DIALOGS,
    "questions": QUESTIONS,
    "schedules": SCHEDULES,
    "undo": UNDO,
    "long": LONG_NAMES,
    "empty": EMPTY,
}


@pytest.fixture(autouse=True)
def still(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    """Cursors do not blink, no second passes that would draw anew, and nobody has settings or saved filters."""
    monkeypatch.setattr(DuraApp, "tick", lambda self: None)
    monkeypatch.setattr(Input, "_toggle_cursor", lambda self: None)
    monkeypatch.setattr(TextArea, "_toggle_cursor_blink_visible", lambda self: None)
    monkeypatch.setattr("textual.constants.COLOR_SYSTEM", "truecolor")  # Whatever terminal the tests run in.
    monkeypatch.setattr(DuraApp, "get_line_filters", lambda _: ())  # Colours keep their names.
    monkeypatch.setattr("dura.workers.fake_statistics.DURA_VERSION", "3.0.0")  # A release changes no picture.
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path))
    for name in ("NO_COLOR", "SSH_CONNECTION", "SSH_CLIENT"):
        monkeypatch.delenv(name, raising=False)


@dataclass(slots=True)
class Stage:
    """The monitor on the fixed store."""

    pilot: Screen
    app: DuraApp
    source: Fixed

    async def settle(self) -> None:
        """Wait until every key has done its work, and what is shown was read for what is shown."""
        await until(self.pilot, self._is_settled)

    def _is_settled(self) -> bool:
        # What is wanted no more is told with the next second, and here none passes.
        self.app.store.feed.want(self.app._want())
        read = self.source.given is not None and self.app.snapshot is self.source.given
        return (
            not self.app.typing
            and not self.app.main.panes.is_following
            and read
            and self.app.store.judged is not None
            and not any(
                each.plan._abandon for each in self.app.screen_stack if isinstance(each, ActionDialog)
            )
            and self.source.asked == self.app._want()
        )

    async def press(self, keys: str) -> None:
        with skipping_frames():
            for key in keys.split():
                await self.pilot.press(key)
                await self.settle()

    def put_cursor(self, words: str) -> None:
        """Put the cursor on the first row that says all of these words."""
        shown = table(self.pilot)
        said = {key: " ".join(map(cells.plain, row.cells)) for key, row in shown.rows.items()}
        found = [key for key, row in said.items() if all(word in row for word in words.split())]
        assert found, f"no row says {words!r}: {said}"
        shown.move_to(found[0])

    async def play(self, scene: Scene) -> Styled:
        """Go there from the scene before, and take the picture."""
        if scene.history:
            await until(self.pilot, lambda: "history" in self.app.main.panes.views)
            self.app.main.post_message(View.OpenHistory(scene.history))
            await self.settle()
        await self.press(scene.keys)
        if scene.row:
            self.put_cursor(scene.row)
            await self.settle()  # The page of the task follows the cursor after a pause.
            await self.press(scene.more)
        return await self.take()

    async def take(self) -> Styled:
        """The picture, once nothing is left to be drawn."""
        await settled(self.app)
        return take(self.app)


def make_for(tour: str, path: Path) -> None:
    """Make the store that a tour leads through."""
    if tour == "empty":
        DurableEngine(path).close()
        return
    if tour == "long":
        make_company(path)
        return
    make(
        path,
        asks=tour == "questions",
        schedules=tour == "schedules",
        stalls=tour == "steps",
        holds=tour == "pools",
        chats=tour == "chats",
        retries=tour == "retries",
        recorded=tour == "history",
        undoes=tour == "undo",
    )


def pictured(scenes: Sequence[Scene], size: tuple[int, int]) -> list[Scene]:
    """The scenes that have a picture of this size."""
    return [scene for scene in scenes if scene.wide or size == SIZES[0]]


async def walk(path: Path, scenes: Sequence[Scene], theme: str, size: tuple[int, int]) -> dict[str, Styled]:
    """Pictures of these scenes, by name, up to the last one that is stored in this size."""
    scenes = scenes[: scenes.index(pictured(scenes, size)[-1]) + 1]
    source = Fixed(path)
    app = DuraApp(
        SHOWN_PATH,
        clock=lambda: NOW,
        open_source=lambda: Fixed(path),
        first=FirstLook(source, Want(), None),
        settings=Settings(refresh=60, theme=theme),
    )
    app.operator._address = str(path)  # Plans are read from the file itself.
    async with app.run_test(size=size) as pilot:
        stage = Stage(pilot, app, source)
        await stage.settle()
        return {scene.name: await stage.play(scene) for scene in scenes}


def differences(folder: Path, pictures: dict[str, str]) -> Iterator[str]:
    """What differs from the stored pictures of a size, as a reviewer reads it."""
    for name, picture in pictures.items():
        stored = folder / f"{name}.txt"
        before = stored.read_text("utf-8") if stored.exists() else ""
        if picture != before:
            lines = unified_diff(
                before.splitlines(),
                picture.splitlines(),
                f"{folder.name}/{name} stored",
                "now",
                n=1,
                lineterm="",
            )
            yield "\n".join(lines)


@pytest.mark.parametrize(
    ("tour", "size", "themes"),
    [
        ("views", (80, 24), THEMES),
        ("views", (200, 50), THEMES[:1]),
        ("dialogs", (80, 24), THEMES),
        ("questions", (80, 24), THEMES[:1]),
        ("steps", (80, 24), THEMES[:1]),
        ("retries", (80, 24), THEMES[:1]),
        ("retries", (200, 50), THEMES[:1]),
        ("chats", (80, 24), THEMES[:1]),
        ("pools", (80, 24), THEMES[:1]),
        ("history", (80, 24), THEMES[:1]),
        ("history", (200, 50), THEMES[:1]),
        ("schedules", (80, 24), THEMES[:1]),
        ("undo", (80, 24), THEMES[:1]),
        ("long", (80, 24), THEMES[:1]),
        ("long", (200, 50), THEMES[:1]),
        ("empty", (80, 24), THEMES[:1]),
    ],
    ids=lambda value: "x".join(map(str, value)) if isinstance(value, tuple) and len(value) == 2 else None,
)
async def test_every_view_and_dialog_looks_as_it_did(
    tour: str, size: tuple[int, int], themes: tuple[str, ...], tmp_path: Path
) -> None:
    make_for(tour, path := tmp_path / "orders.db")
    walks = {theme: await walk(path, _TOURS[tour], theme, size) for theme in themes}
    pictures = {
        scene.name: written({theme: taken[scene.name] for theme, taken in walks.items()})
        for scene in pictured(_TOURS[tour], size)
    }
    folder = PICTURES / f"{size[0]}x{size[1]}"
    if os.environ.get("DURA_TEST_RECORD"):
        folder.mkdir(parents=True, exist_ok=True)
        for name, picture in pictures.items():
            (folder / f"{name}.txt").write_text(picture, "utf-8")
    if found := "\n".join(differences(folder, pictures)):
        pytest.fail(f"{found}\n\nIf this is meant: make pictures, and look at their diff.", pytrace=False)


@pytest.mark.parametrize("size", SIZES, ids=["80x24", "200x50"])
def test_every_stored_picture_is_taken(size: tuple[int, int]) -> None:
    stored = {file.stem for file in (PICTURES / f"{size[0]}x{size[1]}").iterdir()}
    assert stored == {scene.name for tour in _TOURS.values() for scene in pictured(tour, size)}


def test_the_store_in_the_pictures_is_the_same_each_time(tmp_path: Path) -> None:
    for name in ("one.db", "two.db"):
        make(tmp_path / name)
    assert dump(tmp_path / "one.db") == dump(tmp_path / "two.db")
