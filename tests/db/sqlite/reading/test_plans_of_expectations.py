"""Expectations are judged along indexes, and cost nearly nothing in a store that has none."""

from pathlib import Path

import pytest

from db.sqlite.reading.query_plans import plans, scans
from dura import Dura, DurableEngine, Expect
from dura.monitor.problems.expectations import expectations
from dura.records import CountRow
from support.stores.claims import started
from support.stores.clocks import ManualClock


def test_only_declarations_cost_more_than_one_statement_and_none_walks_a_table(
    engine: DurableEngine, path: Path, clock: ManualClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    counts = [CountRow(queue="default", name="job", state="pending", count=1)]
    assert len(plans(path, clock, lambda tx: expectations(tx, counts, ()))) == 1
    app = Dura(path)
    app.use(engine)
    job = app.task(name="job", expect=Expect(start_within=1, finish_within=1, every=1))(lambda: None)
    app.register_rules()
    done = started(engine)
    engine.complete_run(run_id=done.run_id, claim_token=done.claim_token)
    job.spawn()
    clock.advance(60)
    monkeypatch.setattr("dura.monitor.problems.expectations._MAX_LIVE_TASKS", 1)
    found = plans(path, clock, lambda tx: expectations(tx, counts, ()))
    assert len(found) == 7
    clock.advance(600)
    found |= plans(path, clock, lambda tx: expectations(tx, counts, ()))
    clock.advance(10 * 86_400)
    found |= plans(path, clock, lambda tx: expectations(tx, counts, ()))
    assert scans(found) == []
    assert not [line for lines in found.values() for line in lines if "FOR ORDER BY" in line]
