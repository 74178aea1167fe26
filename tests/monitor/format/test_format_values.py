"""Facts as short text: exact enough to decide by, and safe for the terminal whatever a store contains."""

import json
import unicodedata
from datetime import UTC, datetime, timedelta
from itertools import product
from random import Random

import pytest
from rich.cells import cell_len

from dura.base.states import SleepCause, State
from dura.base.text.display import printable, printable_lines, size
from dura.monitor.format import cells, format_values
from dura.monitor.format.clipping import clip, clip_middle
from dura.monitor.format.table import CellContext
from dura.monitor.lists.tasks import leases_and_sleepers
from dura.monitor.lists.tasks.tasks import next_cell
from dura.parsing.durations import duration, parse_duration
from dura.records import Lease, Sleeper, Snapshot, StoreFile, TaskRow

pytestmark = pytest.mark.core

NOW = datetime(2026, 1, 1, 12, tzinfo=UTC)
MOMENTS = (
    None,
    datetime.min.replace(tzinfo=UTC),
    datetime.max.replace(tzinfo=UTC),
    *(
        NOW + timedelta(seconds=seconds)
        for seconds in (-1e6, -3600, -60, -1.5, -1, -0.4, 0, 0.4, 1, 59.9, 60, 3600, 1e6)
    ),
)


SNAPSHOT = Snapshot(
    taken_at=NOW,
    file=StoreFile(path="orders.db", origin="dura", size=0, wal_size=0, reading="live"),
    counts=(),
    counts_exact=True,
    ready=0,
    oldest_due=None,
)


@pytest.mark.parametrize(
    ("seconds", "words"),
    [
        (90, "1m 30s"),
        (59.2, "1m 00s"),
        (0.4, "1s"),
        (0, "now"),
        (-0.9, "now"),
        (-1, "overdue 1s"),
        (-4.7, "overdue 4s"),
        (-125, "overdue 2m"),
        (-7300, "overdue 2h"),
        (7500, "2h 05m"),
        (3 * 86400 + 3600, "3d 1h"),
    ],
)
def test_a_countdown_reads_down_to_now_and_then_overdue(seconds: float, words: str) -> None:
    assert format_values.countdown(NOW + timedelta(seconds=seconds), NOW) == words


def test_a_moment_that_never_comes_has_no_countdown() -> None:
    assert format_values.countdown(None, NOW) == format_values.NOTHING


@pytest.mark.parametrize("state", State)
def test_no_state_and_time_gives_a_negative_or_a_crash(state: State) -> None:
    for cause, moment in product([None, *SleepCause], MOMENTS):
        check_cells(state, cause, moment)


def check_cells(state: State, cause: SleepCause | None, moment: datetime | None) -> None:
    task = TaskRow(
        task_id="t", run_id="r", name="n", queue="q", state=state, attempts=1, max_attempts=None, priority=0,
        enqueued_at=moment, started_at=moment, ended_at=moment, due_at=moment, sleep_cause=cause, wake_event=None,
        claim_token=1, steps_done=0, steps_total=None, steps_declared=False, idempotency_key=None, error=None,
    )  # fmt: skip
    sleeper = Sleeper(
        run_id="r", task_id="t", name="n", queue="q", attempt=1, cause=cause or "", due_at=moment, event_name=None,
        step_name=None, deferrals=0,
    )  # fmt: skip
    lease = Lease(
        run_id="r", task_id="t", name="n", queue="q", attempt=1, max_attempts=None, reclaims=0, max_reclaims=0,
        claim_token=1, worker_id="w", started_at=moment, held_since=moment, held_exact=True, expires_at=moment,
    )  # fmt: skip
    context = CellContext(SNAPSHOT)
    said = (
        cells.plain(next_cell(task, context)),
        *(cells.plain(shown) for shown in leases_and_sleepers.SLEEPING.cells(sleeper, context)),
        *(cells.plain(shown) for shown in leases_and_sleepers.LEASES.cells(lease, context) if shown),
        format_values.ago(moment, NOW),
        format_values.at(moment, NOW),
        format_values.countdown(moment, NOW),
    )
    assert not any(f"-{digit}" in words.split(" ")[0] for words in said[:-2] for digit in range(10)), said
    assert all(said)


def test_whatever_a_store_holds_becomes_one_line_that_a_terminal_can_take() -> None:
    dice = Random(7)
    odd = [
        "\x1b[31m",
        "\n",
        "\r",
        "\t",
        "\x00",
        "\x07",
        "\x9b",
        "\u202e",
        "\u200b",
        "\u2028",
        "\ud800",
        "\ufe0f",
        "\x7f",
    ]
    for _ in range(500):
        text = "".join(
            dice.choice([*odd, "a", "é", "漢", "[/x]", chr(dice.randrange(0x110000))]) for _ in range(12)
        )
        line = printable(text)
        assert not any(
            unicodedata.category(character) in ("Cc", "Cf", "Cs", "Zl", "Zp") for character in line
        )
        line.encode()
        for width in (0, 1, 2, 7, 20):
            assert cell_len(clip(line, width)) <= width
            assert cell_len(clip_middle(line, width)) <= width


@pytest.mark.parametrize(
    ("value", "words"),
    [
        (0, "0 B"),
        (999, "999 B"),
        (1000, "1.0 kB"),
        (12_345, "12 kB"),
        (999_999, "1.0 MB"),
        (7_300_000_000, "7.3 GB"),
    ],
)
def test_sizes_are_short_and_in_powers_of_a_thousand(value: int, words: str) -> None:
    assert size(value) == words


@pytest.mark.parametrize(
    ("value", "words"),
    [(0, "0"), (9999, "9999"), (12_345, "12.3k"), (999_960, "1.0M"), (5_400_000_000, "5.4G")],
)
def test_counts_fit_five_cells(value: int, words: str) -> None:
    assert format_values.compact(value) == words
    assert len(words) <= 5


@pytest.mark.parametrize(
    ("seconds", "text"),
    [(-1, "0s"), (0, "0s"), (0.32, "320ms"), (42.9, "42s"), (60, "1m 00s"), (119, "1m 59s"), (750, "12m"), (3600, "1h"),
     (11_100, "3h 05m"), (86_400 * 30, "30d"), (86_400 * 4 + 3 * 3600, "4d 3h"), (86_400 * 400 + 3600, "400d")],
)  # fmt: skip
def test_durations_are_written_with_two_units_at_most(seconds: float, text: str) -> None:
    assert duration(seconds) == text


@pytest.mark.parametrize(
    ("text", "seconds"),
    [("90s", 90), ("15m", 900), ("12h", 43_200), ("30d", 2_592_000), ("1h30m", 5400), ("1.5h", 5400), ("250ms", 0.25),
     ("2w", 1_209_600), (" 7D ", 604_800), ("0", 0)],
)  # fmt: skip
def test_durations_are_read(text: str, seconds: float) -> None:
    assert parse_duration(text) == pytest.approx(seconds)


@pytest.mark.parametrize("text", ["", "30", "1e3s", "-5s", "5x", "m", "inf", "nan", "9" * 400 + "d"])
def test_invalid_durations_are_refused(text: str) -> None:
    with pytest.raises(ValueError, match=r"\w"):
        parse_duration(text)


def test_a_number_alone_is_seconds_only_if_that_is_asked_for() -> None:
    assert parse_duration("30", bare_seconds=True) == 30
    with pytest.raises(ValueError, match="30d"):
        parse_duration("30")


def test_control_characters_are_escaped() -> None:
    assert printable("plain [bold] ☃ é") == "plain [bold] ☃ é"
    assert printable("\x1b]0;x\x07\x9b\x7f\r\n\t") == "\\x1b]0;x\\x07\\x9b\\x7f\\r\\n\\t"
    assert printable("\u202e\u200b\u2028\ud800\U000e0001") == "\\u202e\\u200b\\u2028\\ud800\\U000e0001"
    assert printable_lines("a\r\nb\tc\n\x1b") == ["a", "b    c", "\\x1b"]


def test_values_are_laid_out_by_what_fits_a_line() -> None:
    assert format_values.json_lines('{"a":[1,2]}', 74) == ['{"a":[1,2]}']
    long = {"items": [{"product": "x" * 30, "quantity": number} for number in range(3)], "empty": []}
    lines = format_values.json_lines(json.dumps(long), 74)
    assert json.loads("\n".join(lines)) == long
    assert max(map(len, lines)) <= 74
    assert format_values.json_lines("no\x1b json") == ["no\\x1b json"]
    assert len(format_values.json_line(json.dumps("x" * 10_000))) < 500


def test_a_bar_is_full_only_when_all_is_done_and_empty_only_when_nothing_is() -> None:
    for total in range(1, 40):
        for done in range(total + 3):
            drawn = format_values.bar(done, total, 6)
            assert len(drawn) == 6
            assert (drawn == "█" * 6) == (done >= total)
            assert (drawn == "░" * 6) == (done == 0)


def test_a_failure_is_its_type_and_message_and_keeps_its_traceback_for_reading() -> None:
    reason = json.dumps(
        {"type": "ValueError", "message": "no [bold]price", "traceback": "File x\n  y()", "code": 7}
    )
    assert format_values.failure(reason) == "ValueError: no [bold]price"
    assert format_values.failure_lines(reason) == [
        "ValueError: no [bold]price",
        "",
        "File x",
        "  y()",
        "",
        "{",
        '  "code": 7',
        "}",
    ]
    assert format_values.failure('"just text"') == '"just text"'
    assert format_values.failure("no json {") == "no json {"
    assert format_values.failure_lines("[1]") == ["[", "  1", "]"]


def test_bars_show_every_value_that_is_not_zero_and_mark_what_is_not_known() -> None:
    assert cells.bars([None, 0, 1, 1000], 1) == ["· ▁█"]
    assert cells.bars([4, 8], 2) == [" █", "██"]
    assert cells.bars([], 1) == [""]


def test_charts_that_are_compared_have_one_scale() -> None:
    assert cells.bars([1, 0, 4], 1, peak=8) == ["▁ ▄"]
