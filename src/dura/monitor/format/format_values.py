"""Formats times, counts, ids and stored values as short strings, without clock, colour or terminal.

Text from a store passes through `printable` or `printable_lines` before it is shown, so that no name, payload
or error can control the terminal.
"""

import json
import re
from contextlib import suppress
from datetime import datetime
from math import ceil
from typing import Any, Final

from dura.base.ids import ID_LENGTH
from dura.base.text.display import number, plural, printable, printable_lines, short_id, size
from dura.base.text.display_zone import in_zone, zone
from dura.parsing.durations import duration
from dura.records import Loss, PausedQueue, Question, Remaining
from dura.store.steps.failure_reasons import STEP
from dura.values import json_text

NOTHING: Final = "\N{EN DASH}"
"""Shown where there is no value."""

_ELLIPSIS: Final = "…"

_SMALLEST_UNITS: Final = ((600, 1), (86_400, 60), (100 * 86_400, 3_600))
"""Pairs of (upper bound, unit) in seconds. Below each bound, `duration` shows nothing finer than that unit."""

_WHOLE_ID: Final = re.compile(rf"\b[0-9a-f]{{{ID_LENGTH}}}\b")

_POOL_NUMBER: Final = re.compile(r"(.*:[0-9]+:worker_[0-9]+)~(?:[a-z][0-9]+-)?[0-9a-f]{6}", re.DOTALL)
"""Matches a worker id that ends in a pool suffix such as `~eaf185`. Group 1 is the id without the suffix."""


def took(seconds: float | None, exact: bool) -> str:
    """How long something took. If it may have been shorter, the time is rounded up and follows a `≤`."""
    if seconds is None:
        return NOTHING
    return at_most(duration(seconds if exact else _rounded_up(seconds)), exact)


def _rounded_up(seconds: float) -> float:
    """Round a length of time up to the smallest unit that `duration` shows for it."""
    if seconds < 1:
        # Half a millisecond is added, since `duration` rounds down and a float may lie just below its value.
        milliseconds = ceil(round(seconds * 1000, 3))
        return (milliseconds + 0.5) / 1000 if milliseconds > 0 else 0.0
    unit = next((unit for below, unit in _SMALLEST_UNITS if seconds < below), 86_400)
    return ceil(seconds / unit) * unit


def whole_duration(seconds: float) -> str:
    """Format a duration in whole seconds, so that less than a second is `0s`."""
    return duration(float(int(max(seconds, 0.0))))


def countdown(due: datetime | None, now: datetime) -> str:
    """Format the time until `due`: `42s` before it, `now` for one second, and then `overdue 4s`."""
    if due is None:
        return NOTHING
    left = (due - now).total_seconds()
    if left > 0:
        return duration(float(ceil(left)))
    late = int(-left)
    return f"overdue {_largest_unit(late)}" if late else "now"


def _largest_unit(seconds: int) -> str:
    for length, unit in ((86400, "d"), (3600, "h"), (60, "m")):
        if seconds >= length:
            return f"{seconds // length}{unit}"
    return f"{seconds}s"


def ago(moment: datetime | None, now: datetime) -> str:
    """How long since `moment`: `42s`, then whole minutes. `0s` for a moment in the future (clocks differ)."""
    if moment is None:
        return NOTHING
    seconds = (now - moment).total_seconds()
    return whole_duration(seconds - seconds % 60 if seconds >= 60 else seconds).removesuffix(" 00s")


def ago_at_most(moment: datetime | None, now: datetime, exact: bool) -> str:
    """How long since `moment`, as in `ago`. Unless it is `exact`, the time is rounded up and follows a `≤`."""
    if exact or moment is None:
        return ago(moment, now)
    seconds = (now - moment).total_seconds()
    unit = 1 if seconds < 60 else 60
    return took(ceil(seconds / unit) * unit, exact=False).removesuffix(" 00s")


def roughly_ago(moment: datetime, now: datetime) -> str:
    """How long since `moment`, in its largest unit: `42s`, `5m`, `23h`."""
    return _largest_unit(max(int((now - moment).total_seconds()), 0))


def who_paused(queue: PausedQueue, now: datetime) -> str:
    """Since when a queue is paused, by whom and why: `5m ago by ana: the bank is down`."""
    by = f" by {printable(queue.by)}" if queue.by else ""
    why = f": {printable(queue.reason)}" if queue.reason else ""
    return f"{ago(queue.at, now)} ago{by}{why}"


def at(moment: datetime | None, now: datetime) -> str:
    """Format a time of day in the display time zone, with the date if it is not today.

    The zone is added only if its UTC offset differs from the current one, which a title already shows.
    """
    if moment is None:
        return NOTHING
    then, now = in_zone(moment), in_zone(now)
    text = f"{then:%H:%M:%S}" if then.date() == now.date() else f"{then:%m-%d %H:%M}"
    return text if then.utcoffset() == now.utcoffset() else f"{text} {zone(moment)}"


def at_with_zone(moment: datetime | None, now: datetime) -> str:
    """Format a time as `at` does, but always with the time zone, for use in a sentence."""
    if moment is None:
        return NOTHING
    name = f" {zone(moment)}"
    return at(moment, now).removesuffix(name) + name


def is_cut(text: str | None) -> bool:
    """Whether a stored JSON value was truncated when it was read. Complete JSON never ends with an ellipsis."""
    return text is not None and text.endswith(_ELLIPSIS)


def cut_string(text: str) -> str:
    """Decode a JSON string that may be truncated, even in the middle of an escape sequence."""
    for whole in (text, f'{text}"', text.rpartition("\\")[0] + '…"'):
        with suppress(ValueError, RecursionError):
            return str(json.loads(whole, strict=False))
    return text


def stored_size(text: str) -> str:
    """The size of a stored value, with a `+` if it was cut."""
    return size(len(text.encode(errors="replace"))) + ("+" if is_cut(text) else "")


def compact(count: int) -> str:
    """A count in at most five characters: `9999`, `12.3k`, `1.2M`."""
    if count < 10_000:
        return str(count)
    value = float(count)
    for unit in ("k", "M", "G"):
        value /= 1000
        if value < 999.5:
            return f"{value:.1f}{unit}" if value < 99.95 else f"{value:.0f}{unit}"
    return f"{value:.0f}G"


def counted(count: int, capped: bool) -> str:
    """Format a count, with a trailing `+` if counting stopped at a cap."""
    return f"{compact(count)}+" if capped else compact(count)


def at_least(text: str, lower_bound: object) -> str:
    """Prefix a formatted count with `≥` if it is only a lower bound."""
    return f"≥{text}" if lower_bound else text


def at_most(text: str, exact: bool) -> str:
    """Prefix a formatted duration with `≤` unless it is exact."""
    return text if exact else f"≤{text}"


def rate(per_minute: float) -> str:
    """Format a per-minute rate in at most five characters: `0`, `0.4`, `9.6`, then whole numbers."""
    return f"{per_minute:.1f}" if 0.05 <= per_minute < 9.95 else compact(round(per_minute))


def bar(done: int, total: int, width: int) -> str:
    """A progress bar of `width` cells: full only when everything is done, empty only when nothing is."""
    filled = width if done >= total else min(max(done * width // total, 1 if done else 0), width - 1)
    return "█" * filled + "░" * (width - filled)


def worker_process(worker_id: str) -> str:
    """Return the `host:pid` part of a worker id such as `web1:4711:worker_2`, or the whole id if it has none."""
    process, _, thread = worker_id.rpartition(":")
    return process if thread and process.rpartition(":")[2].isdecimal() else worker_id


def has_pool_lock(worker_id: str) -> bool:
    """Whether the worker's pool took a lock that shows that it is alive, which adds a suffix to the id.

    Other pools end the leases of such a worker soon after its death. Any other lease has to expire.
    """
    return _POOL_NUMBER.fullmatch(worker_id) is not None


def worker_name(worker_id: str) -> str:
    """Strip the pool suffix from a worker id: `web1:4711:worker_2~eaf185` becomes `web1:4711:worker_2`."""
    found = _POOL_NUMBER.fullmatch(worker_id)
    return found[1] if found else worker_id


def who_lost(loss: Loss, then: str = ", resumed by ") -> str:
    """Name the process that lost a run and the process that resumed it: `web1:90, resumed by web2:77`."""
    loser = worker_name if _is_in_one_process(loss) else worker_process
    return printable(loser(loss.worker_id) + (then + successor(loss) if loss.taken_over_by else ""))


def successor(loss: Loss) -> str:
    """Name the process that resumed a lost run, or the thread if the process is the same, or "" if none did."""
    worker_id = loss.taken_over_by or ""
    if _is_in_one_process(loss):
        return worker_name(worker_id).removeprefix(f"{worker_process(worker_id)}:")
    return worker_process(worker_id)


def _is_in_one_process(loss: Loss) -> bool:
    return worker_process(loss.worker_id) == worker_process(loss.taken_over_by or "")


def children(count: int) -> str:
    """Format a number of child tasks: `1 child`, `1,000 children`."""
    return "1 child" if count == 1 else f"{number(count)} children"


def what_remains(remaining: Remaining) -> str:
    """Describe what a task is still waiting for, for example `312 of 1,000 children` or `2 answers`."""
    if remaining.total is None:
        return plural(remaining.count, printable(remaining.kind))
    return f"{number(remaining.count)} of {children(remaining.total)}"


def details(question: Question) -> str | None:
    """The JSON text of a question's details, if it has any."""
    return None if question.details == "null" else question.details


def attempt_of(attempt: int, limit: int | None) -> str:
    """`attempt 2 of 5`, for a step or a task; `attempt 2` if there is no limit."""
    return f"attempt {attempt}" if limit is None else f"attempt {attempt} of {limit}"


def cut_after(text: str, chars: int) -> str:
    """Cut a text after so many characters, and mark the cut. The mark never replaces just one character."""
    return text if len(text) <= chars + 1 else text[:chars] + _ELLIPSIS


def one_line(text: str, chars: int = 120) -> str:
    """Collapse a text to one printable line of bounded length."""
    return printable(cut_after(" ".join(text.split()), chars))


def short_ids(text: str) -> str:
    """Shorten the task ids in a text, such as an error's message. Every command accepts the short ids."""
    return _WHOLE_ID.sub(lambda found: short_id(found[0]), text)


def json_line(text: str | None, limit: int = 300) -> str:
    """A stored JSON value on one line. A long one is cut, and ends with `…`."""
    if text is None:
        return NOTHING
    return printable(cut_after(text if len(text) > 4 * limit else json_text.on_a_line(text), limit))


def value_line(value: Any, limit: int = 300) -> str:
    """The beginning of a value that is to be stored, as JSON on one line."""
    return json_line(json.dumps(value, ensure_ascii=False), limit)


def json_lines(text: str, width: int = 0) -> list[str]:
    """A stored JSON value laid out over several lines; objects and lists that fit into `width` stay on one."""
    return printable_lines(json_text.laid_out(text, width))


def failure(reason: str | None) -> str:
    """A stored failure reason on one line: its type and message, and the step, if it has them."""
    if reason is None:
        return NOTHING
    headline, _, rest = json_text.failure(reason)
    step = next((part.text for part in json_text.parts(rest) if part.name == STEP and headline), None)
    return printable(f"{headline}, in step {json.loads(step)}" if step else headline or reason)


def failure_lines(reason: str, width: int = 0) -> list[str]:
    """A stored failure reason over several lines: type and message, the traceback, then anything else recorded."""
    headline, traceback, rest = json_text.failure(reason)
    parts = [
        printable_lines(headline) if headline else [],
        printable_lines(traceback.rstrip("\n")) if traceback else [],
        json_lines(rest, width) if rest else [],
    ]
    lines: list[str] = []
    for part in filter(None, parts):
        lines += ["", *part] if lines else part
    return lines or json_lines(reason, width)
