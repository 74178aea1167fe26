"""Builds the summary of a store that the overview, `dura status` and `dura-tui --once` show above their lists."""

from collections.abc import Sequence
from datetime import datetime
from math import ceil
from typing import Final

from dura.base.states import State
from dura.base.text.display import number, plural, printable, size
from dura.base.text.display_zone import date_and_time
from dura.db.tables.task_counters import REPLACED
from dura.monitor.format.cells import FAINT, STYLES, Cell, cell, state_word, waited
from dura.monitor.format.format_values import at_least, compact, who_paused
from dura.monitor.lists.store.queues import shown_totals
from dura.parsing.durations import duration
from dura.records import Snapshot, StoreServer, Throughput

_RATE_SECONDS: Final = 300.0
"""The period over which the failure rate is measured, in seconds."""

_MAX_PAUSED_QUEUES: Final = 3
"""Maximum number of paused queues that the summary names."""

_READING: Final = {
    "live": "",
    "still": "no process has it open for writing",
    "copy": "read from a private copy",
}

_LONG_LAG: Final = 10.0
"""Replication lag, in seconds, from which the lag is highlighted."""


def summary(snapshot: Snapshot) -> list[tuple[str, Cell]]:
    """Return the summary of a store as (label, value) pairs."""
    facts = [
        ("store", cell(printable(snapshot.file.path), "bold")),
        ("read at", cell(date_and_time(snapshot.taken_at))),
        ("server" if snapshot.file.server else "file", file(snapshot)),
        ("tasks", _totals(snapshot)),
        ("ready", ready(snapshot, snapshot.taken_at)),
    ]
    if snapshot.paused:
        facts.append(("paused", paused(snapshot, snapshot.taken_at)))
    if snapshot.queue_limits:
        used = (
            f"{each.queue} uses {each.running} of {each.concurrency} slots" for each in snapshot.queue_limits
        )
        facts.append(("limits", cell(printable(", ".join(used)))))
    if snapshot.throughput is not None:
        facts.append(("recent", settled(snapshot.throughput)))
    return facts


def file(snapshot: Snapshot) -> Cell:
    """Describe where the store lives: the SQLite file's and WAL's sizes, or the PostgreSQL server and store size."""
    file = snapshot.file
    if (server := file.server) is not None:
        about = f"  PostgreSQL {server.version}  "
        lag = [(f"  {text}", style) for text, style in replication(server)]
        return ((server_name(server), "bold"), (about, FAINT), (size(file.size), "bold"), *lag)
    pieces = [(size(file.size), "bold"), ("  wal ", FAINT)]
    pieces.append(
        (size(file.wal_size), "bold yellow" if file.wal_size > max(64_000_000, file.size) else "bold")
    )
    if file.origin != "dura":
        pieces.append((f"  dura {printable(file.origin)}: actions need `dura upgrade`", "yellow"))
    if how := _READING.get(file.reading, file.reading):
        pieces.append((f"  {how}", FAINT))
    if not snapshot.counts_exact:
        pieces.append(("  counts are a lower bound", "yellow"))
    return tuple(pieces)


def server_name(server: StoreServer) -> str:
    """Return `host:port`, with an IPv6 address in brackets."""
    return printable(
        f"[{server.host}]:{server.port}" if ":" in server.host else f"{server.host}:{server.port}"
    )


def replication(server: StoreServer) -> Cell:
    """Describe the server's replication and its lag. The cell is empty unless it is a replica or has replicas."""
    if not (server.is_replica or server.replicas):
        return ()
    who, lag = "on a replica" if server.is_replica else plural(server.replicas, "replica"), server.lag_seconds
    if lag is None:
        return cell(f"{who}, lag unknown")
    return cell(f"{who}, lag {duration(lag)}", "bold yellow" if lag >= _LONG_LAG else "")


def _totals(snapshot: Snapshot) -> Cell:
    totals, is_capped = shown_totals(snapshot), not snapshot.counts_exact
    pieces = [
        (
            f"{at_least(number(totals[state]), is_capped)} {state_word(state)}  ",
            STYLES.get(state, FAINT),
        )
        for state in (*State, REPLACED)
        if totals.get(state)
    ]
    return tuple(pieces) or cell("none", FAINT)


def ready(snapshot: Snapshot, now: datetime) -> Cell:
    """How many runs could be claimed now, and how long the oldest of them has waited."""
    if not snapshot.ready:
        return cell("nothing waits for a worker")
    runs = at_least(plural(snapshot.ready, "run"), "ready" in snapshot.truncated)
    if snapshot.oldest_due is None:
        return cell(runs, "bold")
    return ((runs, "bold"), (", the oldest due for ", FAINT), *waited(snapshot.oldest_due, now, "bold"))


def paused(snapshot: Snapshot, now: datetime) -> Cell:
    """The paused queues, with who has paused them and since when."""
    shown = [
        f"{printable(queue.queue)} ({who_paused(queue, now)})"
        for queue in snapshot.paused[:_MAX_PAUSED_QUEUES]
    ]
    more = len(snapshot.paused) - len(shown)
    return cell(", ".join(shown) + (f" and {more} more" if more else ""), "bold yellow")


def settled(throughput: Throughput) -> Cell:
    """Summarize recent throughput, for example `58 done  1 failed attempt in 10m`."""
    noun = "failed attempt" if sum(filter(None, throughput.failed)) == 1 else "failed attempts"
    done, failures = f"{_sum(throughput.completed)} done", f"{_sum(throughput.failed)} {noun}"
    period = duration(throughput.bucket_seconds * len(throughput.failed)).removesuffix(" 00s")
    style = "red" if any(throughput.failed) else FAINT
    return ((done, "bold"), ("  ", ""), (f"{failures} in {period}", style))


def _sum(counts: Sequence[int | None]) -> str:
    return at_least(compact(sum(filter(None, counts))), None in counts)


def failures_per_minute(throughput: Throughput) -> float:
    """Failed attempts per minute, over the last five minutes."""
    buckets = throughput.failed[-max(ceil(_RATE_SECONDS / throughput.bucket_seconds), 1) :]
    known = [value for value in buckets if value is not None]
    return sum(known) * 60 / (len(known) * throughput.bucket_seconds) if known else 0.0
