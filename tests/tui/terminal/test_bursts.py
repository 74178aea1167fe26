"""At any speed, keys make the same writes as when they are typed slowly, or only the first of them."""

import re
import shutil
import sqlite3
from contextlib import asynccontextmanager, closing
from itertools import count
from random import Random

import pytest

from dura import Context, Dura, DurableEngine, GiveUp, process_task
from dura_tui.actions import writer
from dura_tui.settings.bookmarks import Bookmark
from dura_tui.settings.config import Settings
from dura_tui.settings.keys import Keymap
from support.runner.searching import usual_or_new
from support.stores.claims import claim
from tui.support.harness import caught_up, running, says, text, until
from tui.support.keyboard import Keyboard
from tui.support.office import has_dialog

pytestmark = [pytest.mark.search, pytest.mark.slow]

IGNORED = "Keys were ignored"
MOVES = ["", "", "", "j", "j j", "down", "down", "down down", "j down", "down down k"]
CANCELS = ["c y", "c esc", "c n", "space space c 2 y"]
PHRASES = {
    "approvals": ["i down y", "i down down y", "i up y", "i esc", *CANCELS],
    "sleeping": ["e 1 enter y", "e 2 enter y", "e esc", "c y", *CANCELS],
    "tasks": ["R y", "R y", "R esc", "space space R 2 y"],
}

# The audit only counts the tasks of a bulk action. These triggers name each one, after its answer or payload.
WITNESS = """
CREATE TABLE writes (what);
CREATE TRIGGER witness AFTER UPDATE OF state ON tasks WHEN new.state != old.state BEGIN
    INSERT INTO writes VALUES ('' || json_extract(new.params, '$.number'));
END;
CREATE TRIGGER payloads AFTER INSERT ON events BEGIN
    INSERT INTO writes VALUES ('' || coalesce(json_extract(new.payload, '$.answer'), new.payload));
END;
"""


@pytest.fixture
def keyboard(monkeypatch):
    return Keyboard(monkeypatch)


@pytest.fixture
def desk(tmp_path, clock, empty_store):
    """Opens a view of twelve tasks in a new store, and yields the pilot and another connection."""
    numbers = count()

    @asynccontextmanager
    async def opened(view, **options):
        app = Dura(path := shutil.copy(empty_store, tmp_path / f"{next(numbers)}.db"))

        @app.task(name="job")
        def job(ctx: Context, number: int):
            if view == "tasks":
                raise GiveUp("no van")
            if view == "approvals":
                ctx.ask("approve", f"Refund {number}?", timeout="2d")
            ctx.wait_for_event(f"boss:{number}", timeout="2d")

        with closing(DurableEngine(path, clock=clock, synchronous="NORMAL")) as engine:
            app.use(engine)
            for number in range(100, 112):
                job.spawn(number)
                process_task(engine, handlers=app.handlers(), task=claim(engine))
                clock.advance(1)
        with closing(sqlite3.connect(path, isolation_level=None)) as store:
            store.executescript(WITNESS)
            async with running(path, clock, start=Bookmark(view=view), **options) as pilot:
                await caught_up(pilot)
                yield pilot, store

    return opened


async def writes(pilot, store):
    """Release the lock, and return the writes when the monitor has come to rest."""
    store.rollback()
    await until(pilot, lambda: not pilot.app.typing and not pilot.app.holds_keys_for)
    await caught_up(pilot)
    return [what for (what,) in store.execute("SELECT what FROM writes")]


@pytest.mark.parametrize("seed", usual_or_new(range(3)))
async def test_fast_keys_make_the_first_writes_of_slow_ones(desk, keyboard, seed, count):
    dice, view = Random(seed), list(PHRASES)[seed % 3]
    writing = [each for each in PHRASES[view] if each.endswith("y")]
    keys = dice.choice(writing).split()
    for phrases in (PHRASES[view], PHRASES[view], writing):
        move, phrase = dice.choice(MOVES), dice.choice(phrases)
        # A space after a letter, or an action after the `n` that leaves a dialog, counts as text.
        # In Tasks, the cursor stays on the task that was requeued.
        if phrase.startswith("space") or keys[-2:] == ["c", "n"] or view == "tasks":
            move = move or "j"
        keys += f"{move} {phrase}".split()
    async with desk(view) as (pilot, store):
        is_refused = False
        for key in keys:
            await keyboard.types_slowly(pilot, key)
            is_refused = is_refused or pilot.app.burst.is_broken
        slow = await writes(pilot, store)
    for gap in (0, dice.uniform(0.05, 0.15), dice.uniform(0.3, 0.5)):
        async with desk(view) as (pilot, store):
            unlocked = dice.randrange(len(keys)) if gap else 0
            store.execute("BEGIN IMMEDIATE")
            await keyboard.types(pilot, " ".join(keys[:unlocked]), gap)
            store.rollback()
            await keyboard.types(pilot, " ".join(keys[unlocked:]), gap)
            fast = await writes(pilot, store)
            told = f"{view}, every {gap:.2f} s: {' '.join(keys)}\n{text(pilot)}"
            assert fast == slow[: len(fast)], told
            if not gap:  # No time passes, so no key gives up waiting, however slow the machine is.
                assert fast, told
                assert fast == slow or is_refused, told
                assert fast == slow or re.search(f"{IGNORED}|✗|Nothing was done", text(pilot)), told
    count("sequences of keys", 1)


@pytest.mark.parametrize(
    ("view", "keys", "gap", "expected"),
    [
        ("approvals", "c y", 0, "100"),
        ("sleeping", "e 1 enter y", 0, "1, 100"),
        ("approvals", "c esc j c y", 0, "101"),
        ("sleeping", "c y y y down c y", 0, "100, 102"),
        (
            "approvals",
            "i down y i down down y i down y",
            0.15,
            "1, 100, 0, 101, 1, 102",
        ),
    ],
)
async def test_keys_wait_for_a_slow_write(desk, keyboard, view, keys, gap, expected):
    async with desk(view) as (pilot, store):
        store.execute("BEGIN IMMEDIATE")
        await keyboard.types(pilot, keys, gap)
        await until(pilot, lambda: getattr(pilot.app.screen, "_acting", False))
        await until(pilot, lambda: not pilot.app.burst.waiting or pilot.app.burst.waiting[0].key != "y")
        assert ", ".join(await writes(pilot, store)) == expected
        assert IGNORED not in text(pilot)


@pytest.mark.parametrize(
    ("view", "keymap", "keys", "expected"),
    [
        ("sleeping", {}, "e 1 enter y e t r u e enter y c y", "1, 100, true, 101, 102"),
        ("approvals", {}, "i down y j i down down y G c y", "1, 100, 0, 102, 111"),
        ("sleeping", {"down": ["comma"], "cancel": ["d"]}, "d y d y , d y", "100, 101, 103"),
    ],
)
async def test_commands_count_directly_after_a_confirmation(desk, keyboard, view, keymap, keys, expected):
    async with desk(view, settings=Settings(keymap=Keymap(keymap))) as (pilot, store):
        await keyboard.types(pilot, keys)
        assert ", ".join(await writes(pilot, store)) == expected, text(pilot)
        assert IGNORED not in text(pilot)


@pytest.mark.parametrize("key", ["q", "Q"])
async def test_the_key_that_quits_counts_directly_after_y(desk, keyboard, key):
    async with desk("tasks", settings=Settings(keymap=Keymap({"quit": [key]}))) as (pilot, store):
        await keyboard.types(pilot, f"R y {key}")
        await until(pilot, lambda: pilot.app.return_code == 0)
        assert len(store.execute("SELECT * FROM writes").fetchall()) == 1


async def test_a_word_opens_no_second_dialog_but_a_single_e_does(desk, keyboard):
    async with desk("sleeping") as (pilot, store):
        for word, gap in [("y e s", 0), ("y e s", 0.15), ("n o", 0.15), ("n c y", 0)]:
            await keyboard.types_slowly(pilot, "c")
            await keyboard.types(pilot, word, gap)
            await writes(pilot, store)
            assert not has_dialog(pilot), word
        assert await writes(pilot, store) == ["100", "101"]
        await keyboard.types_slowly(pilot, "c")
        await keyboard.types(pilot, "y e")
        await until(pilot, lambda: not has_dialog(pilot) and not pilot.app.holds_keys_for)
        keyboard.now += 0.5
        await until(pilot, lambda: has_dialog(pilot))


async def test_after_an_escape_that_was_lost_only_a_pause_lets_y_confirm(desk, keyboard):
    async with desk("sleeping") as (pilot, store):
        for done, key in enumerate(["b", "f", "[", "O", "backspace"]):
            await keyboard.types_slowly(pilot, "c")
            await keyboard.types(pilot, f"esc {key}")
            await keyboard.types(pilot, "y y y", gap=0.8)
            assert len(await writes(pilot, store)) == done
            assert IGNORED in text(pilot)
            await keyboard.types_slowly(pilot, "y")
            assert len(await writes(pilot, store)) == done + 1
            assert IGNORED not in text(pilot)


async def test_a_key_that_cannot_wait_for_a_bulk_action_is_reported(desk, keyboard):
    async with desk("sleeping") as (pilot, store):
        await keyboard.types_slowly(pilot, "space space c 2")
        store.execute("BEGIN IMMEDIATE")
        await keyboard.types(pilot, "y")
        await says(pilot, "0 of 2")
        await keyboard.types(pilot, "c", gap=3)
        await says(pilot, IGNORED)
        assert await writes(pilot, store) == ["100", "101"]


async def test_keys_behind_a_write_that_has_failed_are_dropped(desk, keyboard, monkeypatch):
    monkeypatch.setattr(writer, "BUSY_TIMEOUT_MS", 1)
    async with desk("approvals") as (pilot, store):
        store.execute("BEGIN IMMEDIATE")
        await keyboard.types(pilot, "c y down c y")
        await says(pilot, "✗", IGNORED)
        assert await writes(pilot, store) == []


@pytest.mark.parametrize(("keys", "seconds"), [("esc", 0), ("down esc", 1.5), ("n", 11), ("down j ^q", 1.5)])
async def test_a_dialog_can_be_left_while_the_store_is_locked(desk, keyboard, keys, seconds):
    async with desk("approvals") as (pilot, store):
        await keyboard.types_slowly(pilot, "c")
        store.execute("BEGIN IMMEDIATE")
        await keyboard.types(pilot, f"y {keys}")
        await until(pilot, lambda: len(pilot.app.burst.waiting) <= len(keys.split()))
        keyboard.now += seconds
        await until(pilot, lambda: pilot.app.return_code == 0 or not has_dialog(pilot))
        assert pilot.app.burst.is_broken
        store.rollback()
        await until(pilot, lambda: store.execute("SELECT * FROM writes").fetchall())


async def test_keys_do_not_wait_for_a_page_that_is_already_beside_the_list(desk, keyboard):
    async with desk("sleeping") as (pilot, store):
        await pilot.resize_terminal(200, 50)
        await keyboard.types_slowly(pilot, "F p")
        await keyboard.types(pilot, "tab c y")
        assert await writes(pilot, store) == ["100"]
