"""Illegal states cannot be written to a new store with any tool. In an upgraded store, `check` finds them."""

import shutil
import sqlite3
from collections.abc import Iterator
from datetime import timedelta
from pathlib import Path

import pytest

from dura import DurableEngine
from support.stores.claims import started
from support.stores.clocks import ManualClock
from support.stores.stores import dump, plain


@pytest.fixture
def store(path: Path, clock: ManualClock, empty_store: Path) -> Iterator[sqlite3.Connection]:
    """A store with one task in each state, and a plain connection to it."""
    shutil.copyfile(empty_store, path)
    engine = DurableEngine(path, clock=clock)
    engine.complete_run(run_id=started(engine, name="completed", idempotency_key="k").run_id, result=1)
    failed = started(engine, name="failed", max_attempts=2)
    engine.fail_run(run_id=failed.run_id, reason={"a": 1}, retryable=False)
    engine.cancel_task(started(engine, name="cancelled").task_id)
    waiting = started(engine, name="waiting")
    engine.await_event(run_id=waiting.run_id, task_id=waiting.task_id, step_name="s", event_name="e")
    engine.checkpoint(task_id=waiting.task_id, step_name="done", fn=lambda: 1)
    engine.spawn_task(name="delayed", params=None, available_after=timedelta(hours=1))
    started(engine, name="running")
    engine.spawn_task(name="pending", params=None)
    engine.emit_event(event_name="happened")
    engine.close()
    with plain(path) as connection:
        yield connection


def of(name: str) -> str:
    """The run of the task of a name."""
    return f"WHERE task_id = (SELECT task_id FROM tasks WHERE task_name = '{name}')"


ILLEGAL = {
    # tasks
    "a task state that is none": "UPDATE tasks SET state = 'paused' WHERE task_name = 'pending'",
    "a live task with an end": "UPDATE tasks SET terminal_at = '2026-01-01T00:00:00.000000+00:00' WHERE task_name = 'pending'",
    "a terminal task without an end": "UPDATE tasks SET terminal_at = NULL WHERE task_name = 'failed'",
    "a completed task without a result": "UPDATE tasks SET completed_payload = NULL WHERE task_name = 'completed'",
    "a live task with a result": "UPDATE tasks SET completed_payload = '1' WHERE task_name = 'running'",
    "a failed task with a result": "UPDATE tasks SET completed_payload = '1' WHERE task_name = 'failed'",
    "a task back to life with its end": "UPDATE tasks SET state = 'pending' WHERE task_name = 'completed'",
    "a task without attempts": "UPDATE tasks SET attempts = 0 WHERE task_name = 'pending'",
    "more attempts than granted": "UPDATE tasks SET attempts = 3 WHERE task_name = 'failed'",
    "fewer granted than used": "UPDATE tasks SET max_attempts = 0 WHERE task_name = 'failed'",
    "fewer than no reclaims": "UPDATE tasks SET max_reclaims = -1",
    "two tasks of one key": "UPDATE tasks SET idempotency_key = 'k'",
    "a task without a name": "UPDATE tasks SET task_name = NULL",
    "a task without params": "UPDATE tasks SET params = NULL",
    "a task without a queue": "UPDATE tasks SET queue = NULL",
    "attempts that are no number": "UPDATE tasks SET attempts = 'one'",
    "a BLOB as state": "UPDATE tasks SET state = x'00'",
    # runs
    "a run state that is none": f"UPDATE runs SET state = 'paused' {of('pending')}",
    "a pending run with a lease": f"UPDATE runs SET claim_expires_at = '2026-01-01T00:00:00.000000+00:00' {of('pending')}",
    "a completed run with a lease": f"UPDATE runs SET claim_expires_at = '2026-01-01T00:00:00.000000+00:00' {of('completed')}",
    "a running run without a lease": f"UPDATE runs SET claim_expires_at = NULL {of('running')}",
    "a running run without a worker": f"UPDATE runs SET claimed_by = NULL {of('running')}",
    "a running run without a token": f"UPDATE runs SET claim_token = 0 {of('running')}",
    "a running run that never started": f"UPDATE runs SET started_at = NULL {of('running')}",
    "a sleeper without a cause": f"UPDATE runs SET sleep_cause = NULL {of('delayed')}",
    "a cause that is none": f"UPDATE runs SET sleep_cause = 'boredom' {of('delayed')}",
    "a cause without sleep": f"UPDATE runs SET sleep_cause = 'delay' {of('pending')}",
    "an event without the cause": f"UPDATE runs SET wake_event = 'e' {of('delayed')}",
    "the cause without an event": f"UPDATE runs SET sleep_cause = 'event' {of('delayed')}",
    "a sleep without its event": f"UPDATE runs SET wake_event = NULL, sleep_cause = 'sleep' {of('waiting')}",
    "an event of a run that is awake": f"UPDATE runs SET wake_event = 'e' {of('running')}",
    "a sleeper that just becomes pending": f"UPDATE runs SET state = 'pending' {of('waiting')}",
    "a payload where 1.3.0 kept it": "UPDATE runs SET event_payload = '1'",
    "a completed run without its time": f"UPDATE runs SET completed_at = NULL {of('completed')}",
    "a running run with a time of completion": f"UPDATE runs SET completed_at = '2026-01-01T00:00:00.000000+00:00' {of('running')}",
    "a completed run without a result": f"UPDATE runs SET result = NULL {of('completed')}",
    "a running run with a result": f"UPDATE runs SET result = '1' {of('running')}",
    "a failed run without its time": f"UPDATE runs SET failed_at = NULL {of('failed')}",
    "a failed run without a reason": f"UPDATE runs SET failure_reason = NULL {of('failed')}",
    "a live run with a reason": f"UPDATE runs SET failure_reason = '1' {of('pending')}",
    "a completed run that failed": f"UPDATE runs SET failed_at = '2026-01-01T00:00:00.000000+00:00' {of('completed')}",
    "an attempt before the first": f"UPDATE runs SET attempt = 0 {of('pending')}",
    "fewer than no reclaims of a run": "UPDATE runs SET reclaims = -1",
    "fewer than no deferrals": "UPDATE runs SET deferrals = -1",
    "one attempt twice": "INSERT INTO runs (run_id, task_id, attempt, state, available_at) "
    f"SELECT 'twice', task_id, attempt, state, available_at FROM runs {of('pending')}",
    "a claim that does not raise the token": f"UPDATE runs SET state = 'running', claimed_by = 'old', claim_expires_at = "
    f"'2027-01-01T00:00:00.000000+00:00', started_at = '2026-01-01T00:00:00.000000+00:00' {of('pending')}",
    # the rest
    "two outcomes of one step": "INSERT INTO checkpoints SELECT * FROM checkpoints",
    "two waits of one step": "INSERT INTO waits (run_id, step_name, task_id, event_name, timeout_at) SELECT 'other', step_name, task_id, 'f', NULL FROM waits",
    "one event twice": "INSERT INTO events SELECT * FROM events",
    "an event without its time": "UPDATE events SET emitted_at = NULL",
    "a wait for nothing": "UPDATE waits SET event_name = NULL",
    "a key twice": "INSERT INTO state SELECT * FROM state",
    "a state without a value": "UPDATE state SET value = NULL",
}  # fmt: skip


@pytest.mark.parametrize("statement", ILLEGAL.values(), ids=ILLEGAL.keys())
def test_an_illegal_state_is_refused(store: sqlite3.Connection, path: Path, statement: str) -> None:
    before = dump(path)
    with pytest.raises(sqlite3.IntegrityError):
        store.execute(statement)
    assert dump(path) == before


def test_the_states_that_the_engine_writes_are_legal(store: sqlite3.Connection) -> None:
    assert store.execute("SELECT COUNT(DISTINCT state) FROM tasks").fetchone() == (6,)


def message(**changed: str) -> str:
    """SQL that adds a message to the task that waits."""
    return _row("dura_messages", {"topic": "'t'", "sent_at": "enqueue_at", "value": "'1'"} | changed)


def item(**changed: str) -> str:
    usual = {
        "stream": "'s'",
        "restarts": "0",
        "step_name": "''",
        "published_at": "enqueue_at",
        "value": "'1'",
    }
    return _row("dura_items", usual | changed)


def _row(table: str, values: dict[str, str]) -> str:
    values = {"task_id": "task_id", "number": "1"} | values
    return f"INSERT INTO {table} ({', '.join(values)}) SELECT {', '.join(values.values())} FROM tasks WHERE task_name = 'waiting';"


RECEIVED = (
    "INSERT INTO checkpoints (task_id, checkpoint_name, state, kind, updated_at) "
    "SELECT task_id, 'r', '1', 'message', enqueue_at FROM tasks WHERE task_name = 'waiting';"
)

BREACHES = {
    "no run sleeps although a message of its topic came in time": [
        f"{message()} UPDATE waits SET event_name = 'dura.message:' || task_id || '/t', "
        "kind = 'message', subject = 't'; "
        f"UPDATE runs SET wake_event = 'dura.any' {of('waiting')}",
    ],
    "every message and item belongs to a task": [message(task_id="'ghost'"), item(task_id="'ghost'")],
    "a message is unread, received or set aside": [
        message(step_name="'r'"),
        message(read_at="enqueue_at", step_name="'r'", refusal="'no'"),
    ],
    "a message that is offered again was set aside, and its task records that": [
        message() + "UPDATE dura_messages SET wake_at = sent_at",
        message(read_at="enqueue_at", refusal="'no'")
        + "UPDATE dura_messages SET refused_by = '{}', offered_until = sent_at",
    ],
    "the step that has received a message has it as its outcome": [
        message(read_at="enqueue_at", step_name="'r'"),
        RECEIVED + message(read_at="enqueue_at", step_name="'r'", value="'2'"),
    ],
    "a step whose outcome is a message has taken exactly one": [
        RECEIVED + message(),
        RECEIVED + "".join(message(read_at="enqueue_at", step_name="'r'", number=each) for each in "12"),
    ],
    "an item has a value, or withdraws earlier ones": [item(value="NULL"), item(value="NULL", since="1")],
    "a task with stream items is marked as having them": [item()],
    "every task has the state of its latest run": [
        "UPDATE tasks SET state = 'running' WHERE task_name = 'pending'",
        "UPDATE tasks SET last_attempt_run = 'no such run' WHERE task_name = 'pending'",
        f"DELETE FROM runs {of('pending')}",
    ],
    "the latest run is the one with the highest attempt": [
        f"UPDATE runs SET attempt = 5 {of('pending')}",
        "INSERT INTO runs (run_id, task_id, attempt, state, available_at) "
        "SELECT 'next', task_id, 2, 'cancelled', '2026-01-01T00:00:00.000000+00:00' FROM tasks WHERE task_name = 'pending'",
    ],
    "only a task's latest run is live": [
        "INSERT INTO runs (run_id, task_id, attempt, state, available_at) "
        "SELECT 'second', task_id, 2, 'pending', '2026-01-01T00:00:00.000000+00:00' FROM tasks WHERE task_name = 'pending'",
    ],
    "every sleeping run has a due time or a live wait": ["DELETE FROM waits"],
    "no run sleeps on an event that was emitted in time": [
        "INSERT INTO events (event_name, emitted_at) VALUES ('e', '2026-01-01T00:00:00.000000+00:00')",
    ],
    "no run sleeps on children that have all ended": [
        "UPDATE waits SET event_name = 'dura.children:' || task_id || '/s', kind = 'children', subject = 's'; "
        f"UPDATE runs SET wake_event = 'dura.all' {of('waiting')}",
    ],
    "a task whose end a run sleeps on will wake it": [
        "UPDATE waits SET event_name = 'dura.ended:ghost', kind = 'task', subject = 'ghost'; "
        f"UPDATE runs SET wake_event = 'dura.all' {of('waiting')}",
    ],
    "a child names its parent and the step that spawned it": ["UPDATE tasks SET parent_id = 'ghost'"],
    "a poll records the times of its last and next calls": [
        "UPDATE waits SET event_name = 'dura.poll', kind = 'poll'"
    ],
    "the kind and the subject of a wait agree with its event": ["UPDATE waits SET event_name = 'dura.poll'"],
    "every wait belongs to its task's latest run": ["UPDATE waits SET run_id = 'other'"],
    "no wait outlives its task's end": [
        "INSERT INTO waits (run_id, step_name, task_id, event_name, timeout_at) SELECT last_attempt_run, 's', task_id, 'e', NULL FROM tasks WHERE task_name = 'failed'",
    ],
    "a finished step has no wait": [
        "INSERT INTO checkpoints (task_id, checkpoint_name, state, updated_at) SELECT task_id, 's', '1', '2026-01-01T00:00:00.000000+00:00' FROM tasks WHERE task_name = 'waiting'",
    ],
    "a call in a series has a number": [RECEIVED + "UPDATE checkpoints SET series = 'mail'"],
    "the attempts of every step belong to a task": [
        "INSERT INTO dura_calls (task_id, step_name) VALUES ('ghost', 's')"
    ],
    "every failed call belongs to a task": [
        "INSERT INTO dura_failed_calls SELECT 'ghost', 1, 'r', 's', 1, enqueue_at, enqueue_at, '{}', NULL FROM tasks LIMIT 1"
    ],
    "every run and checkpoint belongs to a task": [
        "INSERT INTO checkpoints (task_id, checkpoint_name, state, updated_at) VALUES ('ghost', 's', '1', '2026-01-01T00:00:00.000000+00:00')",
        "INSERT INTO runs (run_id, task_id, attempt, state, available_at) "
        "VALUES ('r', 'ghost', 1, 'cancelled', '2026-01-01T00:00:00.000000+00:00')",
    ],
}


@pytest.mark.parametrize(
    ("rule", "statement"), [(rule, each) for rule, found in BREACHES.items() for each in found]
)
def test_check_finds_what_no_constraint_can_see(
    store: sqlite3.Connection, path: Path, rule: str, statement: str
) -> None:
    store.executescript(statement)
    engine = DurableEngine(path)
    findings = {finding.rule: finding.breaches for finding in engine.check()}
    engine.close()
    assert findings[rule]
