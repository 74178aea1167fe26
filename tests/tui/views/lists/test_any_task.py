"""Every view can show every possible snapshot, with any combination of states and times."""

import json
import re
import types
import warnings
from dataclasses import fields, is_dataclass, replace
from datetime import UTC, datetime, timedelta
from enum import Enum
from functools import cache
from pathlib import Path
from types import SimpleNamespace
from typing import Any, Final, Literal, Union, get_args, get_origin, get_type_hints

import pytest
from hypothesis import HealthCheck, Phase, given, settings
from hypothesis import strategies as st
from hypothesis.errors import HypothesisWarning
from rich.cells import cell_len
from rich.style import Style

from dura import DurableEngine
from dura.base.states import SleepCause, State
from dura.monitor.format import cells
from dura.monitor.lists.store.name_charts import charts
from dura.monitor.task.header import page_label, page_status, page_why, summary
from dura.monitor.task.printed_waterfall import page_facts
from dura.monitor.task.relatives import awaited_children
from dura.monitor.task.time_axis import Inks
from dura.monitor.task.waterfall import waterfall
from dura.records import (
    AuditQuery,
    AuditRow,
    AwaitedEvent,
    Cause,
    CheckpointRow,
    CountRow,
    EventRow,
    FailureGroup,
    FailureKey,
    History,
    Holdup,
    NamespaceRow,
    QueueRow,
    RateWait,
    Reason,
    ScheduleRow,
    SeenTask,
    Snapshot,
    StateRow,
    TaskDetail,
    TaskQuery,
    TaskRow,
    Throughput,
    WorkerRow,
)
from dura_tui.settings.view_registry import VIEW_SPECS
from dura_tui.views.row_details import Room, details, parameters
from dura_tui.widgets.live_table import LiveTable, Row
from dura_tui.widgets.waterfall_table import WaterfallLines
from support.runner.searching import SOAK
from support.stores.clocks import ManualClock
from support.stores.stores import Address, plain
from tui.support.harness import go_to, monitor, running, table, text, until

pytestmark = [pytest.mark.search, pytest.mark.sqlite, pytest.mark.slow]

FEW: Final[Any] = {
    "deadline": None,
    "database": None,
    "derandomize": not SOAK,
    "suppress_health_check": list(HealthCheck),
    # To make such large examples small takes minutes.
    "phases": (Phase.generate,),
}
NOW = datetime(2026, 1, 1, tzinfo=UTC)
FIXTURE = Path(__file__).parents[3] / "fixtures" / "store-1.3.0.db"

MOMENTS = st.one_of(
    st.sampled_from((datetime.min.replace(tzinfo=UTC), datetime.max.replace(tzinfo=UTC), NOW)),
    st.floats(-1e9, 1e9).map(lambda seconds: NOW + timedelta(seconds=seconds)),
    st.floats(-5, 5).map(lambda seconds: NOW + timedelta(seconds=seconds)),
)
"""At the ends of time, about now, and years before and after it."""

NUMBERS = st.one_of(st.integers(0, 5), st.sampled_from((10**6, 2**63 - 1)))
TEXTS = st.one_of(
    st.sampled_from(
        ("", "job", "dura.", "a.b.c", "界" * 60, "🧑‍🚀é\u202e", "[b]x[/]\x1b[2J\n\t\0", "-1s", "x" * 3000)
    ),
    st.text(st.characters(codec="utf-8"), max_size=12),
)
JSONS = st.one_of(
    st.sampled_from(("null", '"…', "{", '{"type": 3, "message": [], "traceback": {"a": 1}}', "NaN", '{"a": ' * 99, "[1, 2…")),
    st.recursive(st.none() | st.booleans() | st.integers() | st.text(max_size=5), lambda inner: st.lists(inner, max_size=3) | st.dictionaries(st.text(max_size=5), inner, max_size=3), max_leaves=6).map(json.dumps),
    TEXTS,
)  # fmt: skip

KNOWN: Final[dict[str, st.SearchStrategy[Any]]] = {
    "state": st.sampled_from((*State, "lost")),
    "sleep_cause": st.sampled_from((None, *SleepCause, "boredom")),
    "cause": st.sampled_from((*SleepCause, "boredom")),
    "presence": st.sampled_from(("alive", "gone", "unknown", "")),
    "by": st.sampled_from(("error", "step")),
    "origin": st.sampled_from(("dura", "1.3.0")),
    "reading": st.sampled_from(("live", "still", "copy")),
    "action": st.sampled_from(("emit", "set", "requeue", "")),
    "failed_at": st.one_of(st.sampled_from(("", "yesterday", "2026-01-01 00:00:00")), MOMENTS.map(str)),
    **dict.fromkeys(("params", "result", "payload", "value", "retry", "failure_reason"), JSONS),
}
"""Fields whose values are of a kind."""

IDS: Final[dict[type, tuple[str, ...]]] = {
    AwaitedEvent: ("event_name",),
    EventRow: ("event_name",),
    NamespaceRow: ("namespace",),
    StateRow: ("key",),
    AuditRow: ("key",),
    FailureGroup: ("key",),
    WorkerRow: ("worker_id",),
    QueueRow: ("queue",),
    ScheduleRow: ("name",),
    CheckpointRow: ("name",),
    TaskRow: ("task_id", "run_id"),
    SeenTask: ("task_id",),
}
"""By what records are told apart, where that is not their run: no two in a list have the same."""

WAYS: Final[dict[type, Any]] = {
    TaskQuery: TaskQuery(),
    AuditQuery: AuditQuery(),
    FailureKey: FailureKey(by="error", key="E"),
}
"""Records that are questions."""

NEVER_EMPTY: Final = ("chain", "names", "task_names", "earlier", "later")


def told_apart(records: list[Any]) -> tuple[Any, ...]:
    found = []
    for place, record in enumerate(records):
        names = IDS.get(type(record), ("run_id",))
        known = {field.name for field in fields(record)}
        changes = {name: f"{getattr(record, name)}{place}" for name in names if name in known}
        found.append(replace(record, **changes))
    return tuple(found)


def of_same_buckets(throughput: Throughput) -> Throughput:
    """With as many counts of failed tasks as of completed ones: the store counts both in the same buckets."""
    longest = max(len(throughput.completed), len(throughput.failed))
    completed, failed = (
        (*counts, *[None] * (longest - len(counts))) for counts in (throughput.completed, throughput.failed)
    )
    return replace(throughput, completed=completed, failed=failed)


def of_equal_points(history: History, minutes: int) -> History:
    """With at least 12 points of equal length that end now, as the store makes them. Their numbers stay any."""
    length, drawn = timedelta(minutes=minutes), (history.total, *history.points)
    points = tuple(
        replace(drawn[ago % len(drawn)], began_at=NOW - (ago + 1) * length, ended_at=NOW - ago * length)
        for ago in reversed(range(12))
    )
    total = replace(history.total, began_at=points[0].began_at, ended_at=NOW)
    return replace(history, points=points, total=total)


def with_its_facts(reason: Reason, rate: RateWait, debounce: Any) -> Reason:
    """With the facts that the store always gives for its cause."""
    if reason.cause is Cause.RATE:
        return replace(reason, rate=rate)
    return replace(reason, debounce=debounce) if reason.cause is Cause.DEBOUNCE else reason


def ended_by_a_rate(holdup: Holdup) -> Holdup:
    """A chain that begins with a rate limit ends there, since no task holds a rate."""
    return replace(holdup, chain=holdup.chain[:1]) if holdup.chain[0].cause is Cause.RATE else holdup


def of_hint(name: str, hint: Any) -> st.SearchStrategy[Any]:
    """What a field of this name and type may hold."""
    optional = types.NoneType in get_args(hint)
    if name in KNOWN and str in (hint, *get_args(hint)):
        return st.none() | KNOWN[name] if optional else KNOWN[name]
    if get_origin(hint) is Literal:
        return st.sampled_from(get_args(hint))
    if get_origin(hint) in (types.UnionType, Union):
        # None comes first, so that a simple example is also a small one.
        kinds = sorted(get_args(hint), key=lambda each: each is not types.NoneType)
        return st.one_of(st.none() if each is types.NoneType else of_hint(name, each) for each in kinds)
    if get_origin(hint) is frozenset:
        return st.frozensets(of_hint("", get_args(hint)[0]), max_size=3)
    if get_origin(hint) is tuple:
        if ... not in get_args(hint):
            return st.tuples(*(of_hint("", each) for each in get_args(hint)))
        item = get_args(hint)[0]
        if name == "where":
            return st.just(())
        items = MOMENTS if item is datetime else of_hint("", item)
        held = st.lists(items, min_size=int(name in NEVER_EMPTY), max_size=3)
        return held.map(told_apart) if is_dataclass(item) else held.map(tuple)
    if isinstance(hint, type) and issubclass(hint, Enum):
        return st.sampled_from(hint)
    if is_dataclass(hint):
        assert isinstance(hint, type)
        return st.just(WAYS[hint]) if hint in WAYS else any_of(hint)
    return {
        Any: JSONS, str: TEXTS, int: NUMBERS, bool: st.booleans(), float: st.floats(0, 1e12), datetime: st.none() | MOMENTS,
    }[hint]  # fmt: skip


@cache
def any_of(kind: type) -> st.SearchStrategy[Any]:
    """Any record of a kind, by the types of its fields."""
    hints = get_type_hints(kind)
    fixed = {"recorded_seconds": st.sampled_from((0.0, 0.001, 60.0, 1e6)), "bucket_seconds": st.just(60.0), "hour_bucket_seconds": st.just(300.0), "day_bucket_seconds": st.just(3600.0)}  # fmt: skip
    strategies = {
        field.name: fixed.get(field.name, of_hint(field.name, hints[field.name])) for field in fields(kind)
    }
    for name in ("taken_at", "ends_at", "before"):
        if name in strategies and hints[name] is datetime:
            strategies[name] = st.just(NOW)
    made = st.builds(kind, **strategies)
    if kind is Reason:
        return st.builds(with_its_facts, made, any_of(RateWait), any_of(get_args(hints["debounce"])[0]))
    if kind is CountRow:  # The replaced tasks are some of the counted ones.
        return made.map(lambda row: replace(row, replaced=min(row.replaced, row.count)))
    if kind is Holdup:
        return made.map(ended_by_a_rate)
    if kind is History:
        return st.builds(of_equal_points, made, st.sampled_from((1, 5, 60, 840)))
    return made.map(of_same_buckets) if kind is Throughput else made


HARMFUL: Final = re.compile("[\0-\x1f\x7f-\x9f\u2028\u2029\u202a-\u202e\u2066-\u2069]")
"""What a terminal obeys, or what breaks or reorders a line."""

TIMES: Final = re.compile(
    r"EXPIRES|DUE IN|TIMEOUT IN|NEXT|\bAGE|HELD|SEEN|SINCE|OLDEST|DRAINS|TOOK|LATEST$|FAILED$"
)
"""Columns that tell a time."""

DRAWN = [view.name for view in VIEW_SPECS]


def look_at(rows: list[Row[Any]], shown: LiveTable[Any]) -> None:
    """Each row has one cell, or one for each column, of one line that a terminal can take, and no time is below zero."""
    for row in rows:
        assert len(row.cells) in (1, len(shown.all_columns))
        for column, cell in zip(shown.all_columns, row.cells, strict=False):
            said = cells.plain(cell)
            assert not HARMFUL.search(said), (column.label, said)
            for _, style in cell:
                Style.parse(style or "none")
            if TIMES.search(column.label):
                assert not re.search(r"-\s*\d", said), (column.label, said)


@pytest.mark.parametrize("size", [(80, 24), (200, 50)] if SOAK else [(200, 50)])
async def test_every_view_shows_any_look_at_a_store(
    size: tuple[int, int],
    path: Address,
    engine: DurableEngine,
    clock: ManualClock,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    # Else Hypothesis draws and discards fifty snapshots as too large for each one that it keeps.
    monkeypatch.setattr("hypothesis.internal.conjecture.engine.BUFFER_SIZE", 2**18)
    async with running(path, clock, size=size) as pilot:
        await until(pilot, lambda: {*DRAWN, "detail", "history"} <= set(monitor(pilot).main.panes.views))
        views = monitor(pilot).main.panes.views
        assert set(views) == {*DRAWN, "detail", "history"}

        @settings(max_examples=30 if SOAK else 10, **FEW)
        @given(any_of(Snapshot), MOMENTS)
        def shown(snapshot: Snapshot, now: datetime) -> None:
            for view in views.values():
                view.show(snapshot, now)
                for each in view.query(LiveTable):
                    look_at(list(each.rows.values()), each)
                view.describe(), view.hints(), view.target(), view.copied()

        with monitor(pilot)._context(), warnings.catch_warnings():
            warnings.simplefilter("ignore", HypothesisWarning)
            shown()
        await pilot.pause()
        for view in VIEW_SPECS:
            await pilot.press(view.key)
            assert max(map(cell_len, text(pilot).splitlines())) <= size[0]


@pytest.mark.filterwarnings("ignore::hypothesis.errors.HypothesisWarning")
@settings(max_examples=200 if SOAK else 40, **FEW)
@given(any_of(TaskDetail), MOMENTS, st.booleans(), st.integers(0, 90))
def test_any_task_is_drawn_to_scale_and_told_in_lines(
    detail: TaskDetail, now: datetime, is_open: bool, width: int
) -> None:
    for line in map(cells.plain, summary(detail, now)):
        assert not HARMFUL.search(line), line
        assert not re.search(r"(?<![\w-])-\d+(\.\d+)?(ms|[smhd])\b", line.replace("-1s", "")), line
    detail = replace(detail, unfit_payload=None)  # Its form is checked when it is read.
    page_facts(detail, now)
    rows = waterfall(detail, now)
    drawn = WaterfallLines(rows, detail.task.ended_at or now, 60 + width, has_ended=is_open)
    heading = (page_label(detail, width), page_status(detail, now), *page_why(detail, now, "shop.db"))
    snapshot, room = SimpleNamespace(child=detail, deferred=()), Room(60 + width, 20, Inks())
    for line in (drawn.heading(), *heading, *parameters(detail), awaited_children(detail, width)):
        assert not HARMFUL.search(cells.plain(line)), line
    for fact in (*rows, *(part for each in rows for part in each.parts)):
        line = cells.plain(drawn.line(fact, is_open=is_open))
        assert not fact.spans or cell_len(line) == 60 + width, line
        title, note, lines = details(fact, detail, snapshot, now, room)
        assert not any(map(HARMFUL.search, (line, note, *map(cells.plain, (title, *lines)))))


@pytest.mark.filterwarnings("ignore::hypothesis.errors.HypothesisWarning")
@settings(max_examples=200 if SOAK else 40, **FEW)
@given(any_of(History), st.none() | st.integers(0, 11), st.integers(1, 200), st.integers(6, 50))
def test_any_history_is_drawn_within_its_lines(
    history: History, cursor: int | None, width: int, height: int
) -> None:
    lines = [cells.plain(line) for line in charts(history, (0, 11), cursor, width, height)]
    assert len(lines) <= height
    assert not any(map(HARMFUL.search, lines))


NO_JSON = ("{", '{"a": ', "NaN", "nul", '"\x00', "[1,]", "", "😀", '{"type": 3}', "[" * 2000)
NO_TIME = (
    "",
    "yesterday",
    "2026-13-45T99:99:99",
    "9999-12-31T23:59:59.999999+00:00",
    "0000-00-00",
    "9" * 400,
)


@pytest.mark.parametrize("start", [0, 5])
async def test_a_file_of_1_3_0_with_values_that_are_none_is_shown(
    start: int, tmp_path: Path, clock: ManualClock
) -> None:
    store = tmp_path / "old.db"
    store.write_bytes(FIXTURE.read_bytes())
    with plain(store) as connection:
        for name, column, wrong in (
            ("tasks", "params", NO_JSON), ("tasks", "retry_strategy", NO_JSON), ("tasks", "completed_payload", NO_JSON),
            ("runs", "failure_reason", NO_JSON), ("runs", "result", NO_JSON), ("checkpoints", "state", NO_JSON),
            ("events", "payload", NO_JSON), ("state", "value", NO_JSON), ("tasks", "enqueue_at", NO_TIME),
            ("tasks", "first_started_at", NO_TIME), ("runs", "started_at", NO_TIME), ("runs", "claim_expires_at", NO_TIME),
            ("runs", "failed_at", NO_TIME), ("runs", "completed_at", NO_TIME), ("waits", "timeout_at", NO_TIME),
            ("events", "emitted_at", NO_TIME), ("checkpoints", "updated_at", NO_TIME), ("state", "updated_at", NO_TIME),
        ):  # fmt: skip
            known = {row[1] for row in connection.execute(f"PRAGMA table_info({name})")}
            if column in known:
                for place, (rowid,) in enumerate(connection.execute(f"SELECT rowid FROM {name}").fetchall()):
                    connection.execute(
                        f"UPDATE {name} SET {column} = ? WHERE rowid = ? AND {column} IS NOT NULL",
                        (wrong[(start + place) % len(wrong)], rowid),
                    )
    async with running(store, clock) as pilot:
        for view in VIEW_SPECS:
            await pilot.press(view.key)
            await until(pilot, lambda: monitor(pilot).main.view.snapshot is not None)
            assert monitor(pilot).trouble is None, view.name
        await pilot.press("5")
        for key in table(pilot).keys[:4]:
            await go_to(pilot, "5", key)
            await pilot.press("enter")
            await until(pilot, lambda: monitor(pilot).main.view.id == "detail" and table(pilot).row_count > 0)
            assert monitor(pilot).trouble is None
            await pilot.press("escape")
