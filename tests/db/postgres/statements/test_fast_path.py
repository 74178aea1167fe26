"""Claims, completions and stored steps are written twice, in Python and in hot_path.sql. Both must store and return the same.

The clocks are real, since an injected one hides how often a call reads the time. Each time is replaced by the call that has read
it, so the speed of the machine does not matter.

These differences are intended:

1. Tokens, rowids and the durations of steps have other values, and each database keeps its counters and version in its own way.
2. A completion on a server may clear `tasks.first_claim`. NULL and a token both mean that the task has begun.
3. A server reads its clock again after a possible wait (`reads_again`).
4. Only on a file does a claim fill in the rules of a task that was spawned by name (`FILLED_IN`).
"""

import re
from contextlib import closing, contextmanager
from dataclasses import replace
from unittest.mock import patch

import pytest

from dura import DurableEngine
from dura.base.clock import FOREVER, add_seconds, microseconds
from dura.base.reserved_names import StateNamespace
from dura.base.store_address import is_server
from dura.db.settlement import Settlement
from dura.db.tables.task_counters import counts
from dura.engine import new_task
from dura.retry import MAX_CRASHES
from dura.store.claims import claim_runs, settle_and_claim
from dura.store.claims.claim_runs import ClaimRequest
from dura.store.claims.fencing import record_not_called
from dura.store.claims.settle_and_claim import Turn
from dura.store.spawning.insert_tasks import insert_for_callers
from support.processes.waiting import wait_until
from support.stores.stores import TABLES, rows

pytestmark = pytest.mark.server

LEASE = 86_400
REQUEST = ClaimRequest(worker_id="w", lease_seconds=LEASE, queues=None, max_priority=None)
TIME = re.compile(r"\d{4}-\d\d-\d\dT[\d:.]+(Z|\+00:00)")
FILLED_IN = {"undoes": (1, 0), "by_name": (0, 1), "max_reclaims": (MAX_CRASHES, None)}
"""The values on a file and on a server."""


class Recording:
    """Makes calls on one store, and notes the claim and every column of every row after each."""

    def __init__(self, engine, columns):
        self.engine, self.columns, self.on_server = engine, columns, is_server(engine.db_path)
        self.seen, self.names, self.calls = {}, {FOREVER: "never"}, 0

    def spawn(self, name, **fields):
        new = new_task((name, f"run of {name}"), name=f"do {name}", params=[name])._replace(**fields)
        with self.call(reads_again=True):
            self.engine.database.write(insert_for_callers, [new])

    def turn(self, done=None, *, in_python=False, **request):
        """Complete the claim `done` and return the next one. `in_python` says that the server's function declines this completion."""
        settlement = done and Settlement(
            done.run_id, done.task_id, done.queue, done.name, done.claim_token, done.linked, done.params
        )
        turn = Turn(settlement, replace(REQUEST, worker_id=f"worker {self.calls}", **request))
        self.engine.database.due_timer.expire()
        with (
            self.call(reads_again=in_python) as found,
            patch.object(claim_runs, "start", wraps=claim_runs.start) as start,
            patch.object(
                settle_and_claim, "complete_all", wraps=settle_and_claim.complete_all
            ) as complete_all,
        ):
            lost, made, _ = self.engine.database.write(settle_and_claim.settle_and_claim, turn)
            found["turn"] = {
                "lost": type(lost),
                **(made._asdict() if made else {}),
                "run_row": 0,
                "task_row": 0,
            }
        if self.on_server:
            assert (start.called, complete_all.called) == (False, in_python), (
                "this would compare Python with itself"
            )
        return made

    def give_back(self, held):
        with self.call(reads_again=True):
            self.engine.give_back_run(run_id=held.run_id, claim_token=held.claim_token)

    @contextmanager
    def call(self, *, reads_again=False):
        self.calls += 1
        earlier, found, readings = self._now(), {}, set()
        wait_until(
            lambda: self._now() > earlier
        )  # Two calls never share a time, however coarse the clock is.
        yield found
        later = self._now()
        for place, row in (found | self._rows()).items():
            for column, value in row.items():
                is_token = column in ("claim_token", "first_claim")
                key = (row["task_id"], value) if is_token else value  # Two tasks can draw the same token.
                if is_token and value and key not in self.names:
                    assert value > microseconds(earlier), (place, column)
                    self.names[key] = f"token of call {self.calls}"
                elif isinstance(value, str) and TIME.fullmatch(value) and value not in self.names:
                    ahead = LEASE if value > later else 0
                    readings.add(reading := add_seconds(value, -ahead))
                    assert earlier < reading <= later, (place, column)
                    self.names[value] = f"{ahead} seconds after call {self.calls}"
                self.seen[self.calls, place, column] = self.names.get(key, value)
        assert len(readings) <= 1 or (reads_again and self.on_server), "the call has read the clock twice"

    def _now(self):
        if self.on_server:
            return rows(self.engine.db_path, "SELECT time_text(clock_timestamp())")[0][0]
        return self.engine.database.now()

    def _rows(self):
        found = {"counts": {"all": tuple(self.engine.database.read(counts))}}
        for table, columns in self.columns.items():
            own = f"WHERE namespace != '{StateNamespace.SCHEMA}'" if table == "state" else ""
            for values in rows(self.engine.db_path, f"SELECT {', '.join(columns)} FROM {table} {own}"):
                found[table, *values[:2]] = row = dict(zip(columns, values, strict=True))
                if table == "tasks" and row["state"] == "completed" and row["first_claim"]:
                    row["first_claim"] = None
                if table == "checkpoints":
                    row["microseconds"] = row["microseconds"] is not None
        return found


def plain_tasks(store):
    store.spawn("last", meta='{"tenant": "a"}', deadline_seconds=LEASE, undoes=1, by_name=0)
    store.spawn("first", priority=2, queue="mail", by_name=1)
    store.spawn("second", priority=1)
    held = store.turn(store.turn())
    assert store.turn(store.turn(held)) is None


def later_claims(store):
    store.spawn("order")
    stale = store.turn()
    store.engine.database.write(lambda tx: record_not_called(tx, stale.task_id, stale.claim_token))
    store.give_back(stale)
    held = store.turn()
    with store.call():
        store.engine.checkpoint(
            task_id=held.task_id,
            step_name="pay",
            fn=lambda: 7,
            owner_run_id=held.run_id,
            claim_token=held.claim_token,
        )
    store.give_back(held)
    held = store.turn()
    store.turn(stale, in_python=True)
    store.turn(held)


def traces_of_earlier_runs(store):
    changes = (
        "UPDATE runs SET attempt = 2, reclaims = 3, deferrals = 4 WHERE task_id = ?",
        "UPDATE runs SET activity = '{}' WHERE task_id = ?",
        "UPDATE tasks SET has_items = 1 WHERE task_id = ?",
        "UPDATE tasks SET has_refusals = 1 WHERE task_id = ?",
        "UPDATE tasks SET scheduled_for = enqueue_at WHERE task_id = ?",
        "UPDATE tasks SET requeued_from = '{}' WHERE task_id = ?",
        """UPDATE tasks SET ending = '{"state": "cancelled", "reason": null}' WHERE task_id = ?""",
        "INSERT INTO dura_calls (task_id, step_name) VALUES (?, 'pay')",
        "INSERT INTO waits (run_id, step_name, task_id, event_name) SELECT run_id, 'pay', task_id, 'paid' FROM runs WHERE task_id = ?",
    )
    for number, change in enumerate(changes):
        store.spawn(name := f"task {number}")
        store.engine.database.write(lambda tx, change=change, name=name: tx.execute(change, (name,)))
        held = store.turn()
    store.turn(held, in_python=True)


def children(store):
    store.spawn("parent")
    store.turn()
    for name in ("first", "last"):
        store.spawn(name, parent_id="parent", parent_step="parts")
    store.turn(store.turn(store.turn()), in_python=True)


def limits(store):
    for name in ("first", "second"):
        store.spawn(name, limit_key="bank", limit_count=1)
    assert store.turn(store.turn(), in_python=True).task_id == "second"
    with store.call():
        store.engine.limit_queue("mail", 1)
    for name in ("third", "fourth"):
        store.spawn(name, queue="mail")
    held = store.turn()
    assert store.turn() is None
    assert store.turn(held).task_id == "fourth"


def several_queues(store):
    for name, queue, priority in [("c", "x", 0), ("a", "y", 2), ("d", "y", 0), ("b", "z", 1), ("e", "x", 0)]:
        store.spawn(name, queue=queue, priority=priority)
    assert store.turn(queues=("x", "z"), max_priority=0).task_id == "c"
    held = None
    assert [(held := store.turn(held)).task_id for _ in range(4)] == ["a", "b", "d", "e"]


def spawn_by_name(store):
    store.spawn("order", by_name=1)
    store.turn(undoing=frozenset({"do order"}))


@pytest.mark.parametrize(
    "calls",
    [plain_tasks, later_claims, traces_of_earlier_runs, children, limits, several_queues, spawn_by_name],
)
def test_a_file_and_a_server_store_and_return_the_same(ready_store, empty_store, tmp_path, calls):
    (file := tmp_path / "store.db").write_bytes(empty_store.read_bytes())
    columns = {
        table: [name for (name,) in rows(file, "SELECT name FROM pragma_table_info(?)", table)]
        for table in TABLES
    }
    with closing(DurableEngine(file)) as one, closing(DurableEngine(ready_store)) as other:
        calls(on_file := Recording(one, columns))
        calls(on_server := Recording(other, columns))
    assert on_file.seen.keys() == on_server.seen.keys()
    differences = {
        key: (value, on_server.seen[key])
        for key, value in on_file.seen.items()
        if value != on_server.seen[key]
    }
    if calls is spawn_by_name:
        assert {(column, pair) for (_, _, column), pair in differences.items()} == set(FILLED_IN.items())
    else:
        assert differences == {}
