"""A move of the cursor does little work. These tests count that work; the rows `monitor-*` of the benchmarks time it."""

from collections import Counter
from typing import Any

import pytest
from textual.screen import Screen as TextualScreen

from dura import DurableEngine
from dura.base.text.display import short_id
from dura.monitor.format.table import Table
from dura_tui.app import DuraApp
from dura_tui.views import panes
from dura_tui.views.task_page import DetailView
from support.stores.clocks import ManualClock
from support.stores.stores import Address
from tui.support.harness import caught_up, monitor, running, table, text
from tui.support.settling import settled

pytestmark = pytest.mark.sqlite

TASKS = 120


async def test_a_held_key_neither_reads_nor_draws_the_page_which_follows_once_the_keys_rest(
    path: Address, engine: DurableEngine, clock: ManualClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    tasks = [engine.spawn_task(name="send", params=place).task_id for place in range(TASKS)][::-1]
    calls: Counter[str] = Counter()

    def count(kind: type, method: str) -> None:
        original = getattr(kind, method)

        def counted(*args: Any, **options: Any) -> Any:
            calls[method] += 1
            return original(*args, **options)

        monkeypatch.setattr(kind, method, counted)

    # Only the keys may cause work: no second passes, the store is not polled, and the test says when the keys rest.
    monkeypatch.setattr(DuraApp, "tick", lambda _: None)
    async with running(path, clock, size=(200, 50)) as pilot:
        await pilot.press("p", "5")
        app = monitor(pilot)
        monkeypatch.setattr(panes, "_FOLLOW_SECONDS", 3600.0)
        for kind, method in ((DetailView, "draw"), (TextualScreen, "_refresh_layout"), (Table, "cells")):
            count(kind, method)
        read = app.snapshot

        for row in range(1, 11):
            await app._press_keys("j")  # Unlike `press`, it does not wait for the page.
            await settled(app)
            assert table(pilot).key == tasks[row]
        assert not calls
        assert app.snapshot is read

        monkeypatch.setattr(panes, "_FOLLOW_SECONDS", 0.01)
        await pilot.press("j")
        await caught_up(pilot)
        assert short_id(tasks[11]) in text(pilot).splitlines()[3][100:]
        assert calls["draw"] == 1

        calls.clear()
        app.main.panes.draw(app.now())
        await settled(app)
        assert calls["cells"] < 50, "only the rows in sight get new cells"
        assert not calls["_refresh_layout"]
