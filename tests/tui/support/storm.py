"""A store after a storm of failures, of any size. Most tasks are written by SQL; then the engine works on some of them."""

import json
from collections.abc import Iterator
from datetime import timedelta
from itertools import islice
from typing import Any, Final

from dura import DurableEngine, RetryStrategy
from dura.base.clock import to_text
from dura.base.store_address import is_server
from dura.db.tables.task_counters import rebuild
from support.stores.claims import claim
from support.stores.clocks import ManualClock
from support.stores.stores import plain, rows
from tui.support.harness import ask

# Of each hundred tasks: name, queue, state, between how many seconds ago they moved last, and the errors of their failed attempts.
_KINDS: Final = (
    *[("send_mail", "default", "completed", (200_000, 700), ())] * 40,
    *[("send_mail", "mail", "completed", (590, 2), ())] * 9,
    *[("import_catalog", "imports", "failed", (230, 1), ("KeyError: 'price'",))] * 34,
    *[("sync_crm", "default", "failed", (3_000, 5), ("TimeoutError: no answer from {}",))] * 4,
    *[("import_catalog", "imports", "failed", (100_000, 70_000), ("ValueError: row {} is empty",))] * 2,
    *[("sync_crm", "default", "completed", (280, 1), ("TimeoutError: no answer from {}",) * 2)] * 3,
    *[("resize_image", "default", "cancelled", (9_000, 100), ("OSError: the disk is full",))] * 2,
    *[("resize_image", "images", "pending", (120, 10), ())] * 2,
    *[("sync_crm", "default", "sleeping", (100, 1), ("TimeoutError: no answer from {}",))] * 2,
    *[("charge", "payments", "running", (30, 1), ())] * 2,
)

_BATCH: Final = 10_000


def make_storm(engine: DurableEngine, clock: ManualClock, tasks: int) -> None:
    """Fill an empty store with about so many tasks."""
    clock.advance(5 * 86_400 + 1_234.5)
    path = engine.db_path
    written = _rows(clock, tasks)
    with plain(path) as store:
        if not is_server(path):
            store.execute("PRAGMA synchronous=OFF")
        store.execute("BEGIN")
        while batch := list(islice(written, _BATCH)):
            for table in ("tasks", "runs"):
                of_table = [row for each, row in batch if each == table]
                names = ", ".join(of_table[0])
                store.executemany(
                    f"INSERT INTO {table} ({names}) VALUES ({', '.join('?' * len(of_table[0]))})",
                    [tuple(row.values()) for row in of_table],
                )
        store.execute("COMMIT")
    engine.database.write(rebuild)
    _work(engine, path)
    clock.advance(7.25)
    engine.cleanup(timedelta(seconds=90_000))


def _rows(clock: ManualClock, tasks: int) -> Iterator[tuple[str, dict[str, Any]]]:
    """The rows of the tasks and of their runs, in the order in which they were spawned."""

    def at(seconds_ago: float) -> str:
        return to_text(clock.moment - timedelta(seconds=seconds_ago))

    def seconds_ago(number: int) -> float:
        most, least = _KINDS[number % 100][3]
        return least + (most - least) * (tasks - number) / tasks

    for place, number in enumerate(sorted(range(tasks), key=seconds_ago, reverse=True)):
        ago = seconds_ago(number)
        name, queue, state, _, errors = _KINDS[number % 100]
        task_id, run_ids = f"{place:024x}{number:08x}", [f"{place:024x}{attempt:08x}" for attempt in range(3)]
        claimed, attempts = state not in ("pending", "sleeping"), len(errors) + (state != "failed")
        yield "tasks", {
            "task_id": task_id, "task_name": name, "params": "{}", "state": state, "attempts": attempts, "queue": queue,
            "enqueue_at": at(ago + 20), "first_started_at": at(ago + 10) if claimed else None,
            "last_attempt_run": run_ids[attempts - 1], "completed_payload": "1" if state == "completed" else None,
            "terminal_at": at(ago) if state in ("completed", "failed", "cancelled") else None,
        }  # fmt: skip
        for attempt in range(attempts):
            failed = attempt < len(errors)
            run, error = ("failed", errors[attempt].format(number)) if failed else (state, "")
            claimed, (kind, _, message) = run not in ("pending", "sleeping"), error.partition(": ")
            yield "runs", {
                "run_id": run_ids[attempt], "task_id": task_id, "attempt": attempt + 1, "state": run, "queue": queue,
                "available_at": at(-60 if run == "sleeping" else ago + 12), "sleep_cause": "backoff" if run == "sleeping" else None,
                "started_at": at(ago + 10 - attempt) if claimed else None, "claim_token": int(claimed),
                "claimed_by": ("ada", "ben", "cleo")[number % 3] if claimed else None,
                "claim_expires_at": at(ago - 60) if run == "running" else None,
                "failed_at": at(ago + (attempts - attempt - 1) * 2) if failed else None,
                "failure_reason": json.dumps({"type": kind, "message": message}) if failed else None,
                "error_type": kind if failed else None, "uses_attempt": 1 if failed else None,
                "completed_at": at(ago) if run == "completed" else None, "result": "1" if run == "completed" else None,
            }  # fmt: skip


def _work(engine: DurableEngine, path: str) -> None:
    """Requeue tasks, of which some fail again; let others wait for people, events and time."""
    for error, count in (("KeyError", 5), ("TimeoutError", 3), ("ValueError", 2)):
        failed = rows(
            path,
            "SELECT t.task_id FROM tasks t JOIN runs r ON r.run_id = t.last_attempt_run "
            "WHERE t.state = 'failed' AND r.failure_reason LIKE ? ORDER BY t.terminal_at LIMIT ?",
            f'%"{error}"%', count,
        )  # fmt: skip
        for (task_id,) in failed:
            engine.requeue_task(task_id, actor="ann")
    for end in ("KeyError", "LookupError", "completed"):
        task = claim(engine, worker_id="dora", queue="imports")
        if end == "completed":
            engine.complete_run(run_id=task.run_id, claim_token=task.claim_token)
        else:
            reason = {"type": end, "message": "'price'"}
            engine.fail_run(run_id=task.run_id, reason=reason, claim_token=task.claim_token, retryable=False)
    engine.spawn_many([{"name": "book_trip", "params": None, "queue": "trips"}] * 7)
    for place in range(4):
        task = claim(engine, worker_id="dora", queue="trips")
        if place < 2:
            ask(engine, task, "Refund the order?", {"kind": "yes_no"})
        else:
            engine.await_event(
                run_id=task.run_id, task_id=task.task_id, step_name="reply", event_name="hotel.answered", claim_token=task.claim_token
            )  # fmt: skip
    engine.spawn_task(name="remind", params=None, available_after=timedelta(seconds=90))
    engine.spawn_task(name="remind", params=None, retry=RetryStrategy(kind="fixed", base_seconds=60))
    engine.pause_queue("images", actor="ann", reason="disk")
    for name in ("stock.counted", "stock.ordered"):
        engine.emit_event(event_name=name, payload=1)
    for key in "abc":
        engine.set_state(namespace="feeds", key=key, value=key)
