"""A terminal gets the beginning of a long value, and the part of a long name that differs."""

import json
import re
from collections.abc import Callable

import pytest

from cli.program.shop import Command
from dura import DurableEngine
from dura.cli import open_and_print
from support.stores.claims import started
from support.stores.stores import Address


@pytest.fixture
def to_terminal(monkeypatch: pytest.MonkeyPatch) -> Callable[[], None]:
    """Lets the following commands print as to a terminal of 80 columns."""

    def switch() -> None:
        monkeypatch.setattr(open_and_print, "is_terminal", lambda _: True)
        monkeypatch.setenv("FORCE_COLOR", "1")
        monkeypatch.setenv("COLUMNS", "80")

    return switch


def test_a_task_says_how_much_is_left_out(
    dura: Command, engine: DurableEngine, path: Address, to_terminal: Callable[[], None]
) -> None:
    task = started(engine, params=list(range(10_000)))
    engine.complete_run(run_id=task.run_id, result="y" * 3_000_000)
    assert "9999" in dura("task", path, task.task_id).out.split()
    to_terminal()
    shown = " ".join(dura("task", path, task.task_id).out.split())
    assert len(shown) < 5_000
    assert "… 79 kB more; pipe the output or pass --json to get all of it" in shown
    assert (
        "… over 260 kB more; pipe the output or pass --json to get the next 260 kB, "
        "and app.info() returns all of it" in shown
    )
    assert dura("task", path, task.task_id, "--json").json["params"] == list(range(10_000))


def test_the_state_is_cut_only_if_it_is_long(
    dura: Command, engine: DurableEngine, path: Address, to_terminal: Callable[[], None]
) -> None:
    engine.set_state(namespace="n", key="long", value="x" * 50_000)
    engine.set_state(namespace="n", key="short", value=list(range(1_000)))
    assert json.loads(dura("state", path, "n", "long").out) == "x" * 50_000
    to_terminal()
    assert dura("state", path, "n", "long").out.endswith(
        "x\n… 48 kB more; pipe the output or pass --json to get all of it\n"
    )
    assert json.loads(dura("state", path, "n", "short").out) == list(range(1_000))


def test_a_list_keeps_the_ends_of_dotted_names(
    dura: Command, engine: DurableEngine, path: Address, to_terminal: Callable[[], None]
) -> None:
    ends = ("load_cover", "send_digest")
    for end in ends:
        started(engine, name=f"bookshelf.{'services.' * 9}{end}")
    to_terminal()
    for command in ("tasks", "leases"):
        shown = dura(command, path).out
        assert all(end in shown for end in ends), shown


def test_events_keep_the_word_that_differs_on_a_terminal_and_stay_whole_in_a_pipe(
    dura: Command, engine: DurableEngine, path: Address, to_terminal: Callable[[], None]
) -> None:
    depots = "bergen", "lisbon", "gdansk"
    names = [
        f"scanned:https://tracking.parcels.example/v2/depots/{each}/inbound/manifest.json" for each in depots
    ]
    for name in names:
        engine.emit_event(event_name=name, payload={"pallets": 12})
    assert set(names) <= set(dura("events", path).out.split())
    to_terminal()
    out = dura("events", path).out
    assert not any(name in out for name in names)
    assert all(re.search(rf"scanned\S*{each}", out) for each in depots), out
