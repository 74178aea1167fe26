"""The view of the state: namespaces as a tree, marks on changed values, and searching long values."""

from datetime import UTC, datetime, timedelta

import pytest

from dura import DurableEngine
from dura.records import NamespaceRow, StateRow
from dura_tui.views.state import RecentChanges, branches
from dura_tui.widgets.text_view import TextView, marked
from support.stores.clocks import ManualClock
from support.stores.stores import Address
from tui.support.harness import gone, monitor, running, says, table, text, tick, until

NOW = datetime(2026, 1, 1, tzinfo=UTC)


def tree(*names: str, folded: tuple[str, ...] = ()) -> list[str]:
    rows = [NamespaceRow(namespace=name, keys=2, capped=False) for name in names]
    return [
        f"{'  ' * branch.depth}{branch.label}{'' if branch.row else '*'} {branch.keys}"
        for branch in branches(rows, folded)
    ]


@pytest.mark.parametrize(
    ("names", "folded", "lines"),
    [
        ((), (), []),
        (("b", "a"), (), ["a 2", "b 2"]),
        (("feeds.rss",), (), ["feeds.rss 2"]),
        (("feeds.rss", "feeds.api"), (), ["feeds.* 4", "  api 2", "  rss 2"]),
        (("feeds.rss", "feeds.api", "x"), ("feeds.",), ["feeds.* 4", "x 2"]),
        (("feeds", "feeds.rss"), (), ["feeds 2", "feeds.rss 2"]),
        (("a/b/c", "a/b/d", "a/e"), (), ["a/* 6", "  b/* 4", "    c 2", "    d 2", "  e 2"]),
        (("a/b/c", "a/b/d"), (), ["a/b/* 4", "  c 2", "  d 2"]),
        (("a:", "a:b"), (), ["a: 2", "  b 2"]),
        (("dura.audit", "dura.counts", "z"), (), ["z 2", "dura.* 4", "  audit 2", "  counts 2"]),
        ((".", "..", "x..y"), (), [". 2", "  . 2", "x..y 2"]),
    ],
)
def test_namespaces_branch_where_several_begin_alike(
    names: tuple[str, ...], folded: tuple[str, ...], lines: list[str]
) -> None:
    assert tree(*names, folded=folded) == lines


def row(key: str, value: str) -> StateRow:
    return StateRow(namespace="feeds", key=key, value=value, updated_at=NOW)


def test_a_change_is_what_was_seen_to_change_and_is_forgotten_after_a_while() -> None:
    changes = RecentChanges()
    changes.update([row("a", "1"), row("b", "1")], NOW)
    assert changes.change(row("a", "1"), NOW) is None
    changes.update([row("a", "2"), row("b", "1"), row("c", "1")], NOW + timedelta(seconds=5))
    change = changes.change(row("a", "2"), NOW + timedelta(seconds=6))
    assert change is not None
    assert change.before == "1"
    assert changes.change(row("b", "1"), NOW) is None
    assert changes.change(row("c", "1"), NOW) is None
    assert changes.change(row("a", "2"), NOW + timedelta(seconds=36)) is None
    changes.update([], NOW)
    changes.update([row("a", "3")], NOW)
    assert changes.change(row("a", "3"), NOW) is None


def test_matches_are_marked_across_pieces_and_whatever_their_case() -> None:
    line = (("abC", "blue"), ("dEf", ""))
    assert marked(line, "cd") == (
        ("ab", "blue"),
        ("C", "blue reverse yellow"),
        ("d", "reverse yellow"),
        ("Ef", ""),
    )
    assert marked(line, "x") == line
    assert marked((("aaa", ""),), "a") == (("a", "reverse yellow"),) * 3
    assert marked((), "a") == ()
    assert "".join(piece for piece, _ in marked((("a[.]a", ""),), "[.]")) == "a[.]a"


async def test_branches_fold_and_the_cursor_that_moves_is_marked(
    path: Address, engine: DurableEngine, clock: ManualClock
) -> None:
    for name, value in (("feeds.rss", 12), ("feeds.api", 71)):
        engine.set_state(namespace=name, key="cursor", value=value)
    async with running(path, clock) as pilot:
        await pilot.press("7")
        await says(pilot, "▾ feeds.", "  api", "  rss", "enter fold")
        await pilot.press("enter")
        await gone(pilot, "  rss")
        await says(pilot, "▸ feeds.", "enter unfold")
        await pilot.press("enter", "j", "j")
        await until(pilot, lambda: table(pilot).key == "namespace\0feeds.rss")
        await says(pilot, "cursor", "12")
        assert "Δ" not in text(pilot)
        engine.set_state(namespace="feeds.rss", key="cursor", value=14)
        await says(pilot, "Δ 14")
        await pilot.press("enter")
        await says(pilot, "cursor  Δ was 12")
        await tick(pilot, clock, 31)
        await gone(pilot, "Δ")


async def test_a_long_value_is_searched(path: Address, engine: DurableEngine, clock: ManualClock) -> None:
    engine.set_state(namespace="feeds", key="list", value=[f"item {number}" for number in range(200)])
    async with running(path, clock) as pilot:
        await pilot.press("7")
        await says(pilot, "list")
        await pilot.press("enter", "enter")
        await says(pilot, '"item 0"', "/ search")
        view = monitor(pilot).screen.query_one(TextView)
        await pilot.press("slash", *"ITEM 19", "enter")
        await says(pilot, "match 1 of 11 for ITEM 19", '"item 19"')
        assert view.has_focus
        await pilot.press("n")
        await says(pilot, "match 2 of 11", '"item 190"')
        await pilot.press("N", "N")
        await says(pilot, "match 11 of 11", '"item 199"')
        await pilot.press("slash", *"x", "enter")
        await says(pilot, "no match for ITEM 19x", "/ search")
        assert "n next" not in text(pilot)
        await pilot.press("slash", "escape")
        assert view.has_focus
        await pilot.press("escape")
        await says(pilot, "enter value")


@pytest.mark.parametrize("size", [(80, 24), (120, 35)])
async def test_the_key_that_changed_last_is_named(
    path: Address, engine: DurableEngine, clock: ManualClock, size: tuple[int, int]
) -> None:
    engine.set_state_many(namespace="feeds", items={"first": 1, "[b]second": 1, "third": 1})
    async with running(path, clock, size=size) as pilot:
        await pilot.press("7")
        await says(pilot, "third")
        assert "changed last" not in text(pilot)
        for key in ("[b]second", "first"):
            clock.advance(1)
            engine.set_state(namespace="feeds", key=key, value=2)
            await says(pilot, f"{key} changed last")


async def test_a_long_key_that_changed_last_keeps_the_word_that_differs(
    path: Address, engine: DurableEngine, clock: ManualClock
) -> None:
    for port in "north", "south":
        clock.advance(1)
        key = f"shipments-that-were-cleared-by-customs-at-the-{port}-terminal-of-the-harbour-of-bergen"
        engine.set_state(namespace="feeds", key=key, value=1)
    async with running(path, clock, size=(80, 24)) as pilot:
        await pilot.press("7")
        await says(pilot, "changed last")
        [line] = (each for each in text(pilot).splitlines() if "changed last" in each)
        assert "…south" in line
