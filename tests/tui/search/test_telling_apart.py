"""Lists and the jump show what tells tasks of one name apart, on the smallest screen."""

import json
from datetime import timedelta

import pytest

from dura import DurableEngine
from dura.monitor import Monitor
from dura.records import Want
from dura_tui.cli import main
from monitor.lists.monitored import park
from support.stores.claims import claim, started
from support.stores.clocks import ManualClock
from support.stores.stores import Address
from tui.support.harness import running, says, text, view

pytestmark = pytest.mark.sqlite


async def test_rows_show_the_parameters_that_differ_and_no_secret(
    path: Address, engine: DurableEngine, clock: ManualClock
) -> None:
    failed = started(engine, max_attempts=1)
    engine.fail_run(run_id=failed.run_id, reason={})
    engine.acknowledge_task(failed.task_id)
    for row in (17, 18):
        engine.spawn_task(name="import_row", params={"file": "a.csv", "password": f"s3cret{row}", "row": row})
        engine.spawn_task(name="synchronise_customer_accounts", params={"customer_id": 1000 + row})
    async with running(path, clock) as pilot:
        await pilot.press("5")
        await says(pilot, "import_row row=17", "import_row row=18", "…id=1017", "✗ failed ✓")
        assert "a.csv" not in text(pilot)
        assert "s3cret" not in text(pilot)
        view(pilot).set_filter("name=import_row")
        await says(pilot, "name=import_row is not a valid FIELD:VALUE term", "name takes a colon")
        await pilot.press("colon", "I", "M")
        await says(pilot, "Find", "import_row row=17")


def fill_lists(engine: DurableEngine) -> None:
    """Two tasks of one name in each list of runs."""
    for row in (17, 18):
        params = {"file": "a.csv", "password": f"s3cret{row}", "row": row}
        for name in ("fails", "waits", "runs"):
            engine.spawn_task(name=name, params=params, max_attempts=1)
            task = claim(engine)
            if name == "fails":
                engine.fail_run(run_id=task.run_id, reason={})
            elif name == "waits":
                park(engine, task, "go", step="go")
        engine.spawn_task(name="sleeps", params=params, available_after=timedelta(hours=1))


async def test_lists_of_runs_show_the_parameters_that_differ_and_explain_a_mistaken_term(
    path: Address, engine: DurableEngine, clock: ManualClock
) -> None:
    fill_lists(engine)
    async with running(path, clock, size=(80, 24)) as pilot:
        for key, name in (("3", "runs"), ("4", "sleeps"), ("4", "waits"), ("6", None)):
            await pilot.press(key)
            view(pilot).set_filter(f"name:{name}" if name else "")  # A filtered list does not fold.
            if name:
                await says(pilot, f"{name} row=17", f"{name} row=18")
            assert "s3cret" not in text(pilot)
            view(pilot).set_filter(f"name=view{key}")
            await says(pilot, f"name=view{key} is not a valid FIELD:VALUE term", "name takes a colon")


@pytest.mark.parametrize(
    ("shown", "name"), [("leases", "runs"), ("sleeping", "sleeps"), ("failures", "fails")]
)
def test_printed_lists_do_the_same(
    shown: str, name: str, path: Address, engine: DurableEngine, capsys: pytest.CaptureFixture[str]
) -> None:
    fill_lists(engine)
    arguments = [str(path), "--view", shown]
    assert main([*arguments, "--once"]) == 0
    assert f"{name} row=17" in capsys.readouterr().out
    assert main([*arguments, "--json"]) == 0
    rows = json.loads(capsys.readouterr().out)[shown.replace("sleeping", "sleepers")]
    assert {"file": "a.csv", "password": "[hidden]", "row": 17} in [row["params"] for row in rows]
    assert main([*arguments, "--once", "--filter", "name=bob"]) == 0
    assert (
        "name=bob is not a valid FIELD:VALUE term, so it was searched for as text; name takes"
        in capsys.readouterr().err
    )


def test_the_verdict_reads_no_parameters(
    path: Address, engine: DurableEngine, clock: ManualClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    fill_lists(engine)
    monkeypatch.delattr("dura.monitor.format.task_labels._read_params")
    with Monitor(path, clock=clock) as monitor:
        workers = monitor.snapshot(Want(holdups=True, open_failures=True)).workers
    assert [lease.params for worker in workers for lease in worker.holding] == [None, None]


async def test_a_value_that_the_key_or_the_event_has_is_not_repeated(
    path: Address, engine: DurableEngine, clock: ManualClock
) -> None:
    for order in ("ord_17", "ord_18"):
        engine.spawn_task(name="charge", params={"order": order}, idempotency_key=f"charge:{order}")
        task = claim(engine)
        park(engine, task, f"paid:{order}", step="go")
    async with running(path, clock, size=(80, 24)) as pilot:
        for key, shown in (("4", "paid:ord_17"), ("5", "charge:ord_17"), ("4", "paid:ord_17")):
            await pilot.press(key)
            await says(pilot, shown)
            # The page below the list and the status line name the task in full.
            row = next(line for line in text(pilot).splitlines() if shown in line)
            assert " ord_17" not in row
