"""The benchmarks run, their large stores are sound, and their report is complete."""

from __future__ import annotations

import importlib
import json
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest

from dura import DurableEngine

ROOT = Path(__file__).parents[2]

EACH_IN_A_FORK = """
import os, sqlite3, sys, threading
from benchmarks import mechanisms

def work(path):
    from dura import DurableEngine, run_workers
    engine, stop = DurableEngine(path), threading.Event()
    def handler(engine, task):
        engine.checkpoint(task_id=task.task_id, step_name="a", fn=int)
        engine.checkpoint(task_id=task.task_id, step_name="b", fn=int)
        engine.spawn_task(name="last", params=None, idempotency_key="last")
    handlers = {"job": handler, "last": lambda engine, task: stop.set()}
    other = sqlite3.connect(path, check_same_thread=False)
    other.execute("BEGIN IMMEDIATE")
    threading.Timer(0.05, other.rollback).start()
    engine.spawn_many([{"name": "job", "params": None}] * 5)
    run_workers(engine, handlers=handlers, worker_count=2, handle_signals=False, stop_event=stop)

for mechanism in mechanisms.MECHANISMS:
    child = os.fork()
    if child == 0:
        mechanism.off()
        work(f"{sys.argv[1]}/{mechanism.id}.db")
        os._exit(len(mechanisms.unused))
    assert os.waitpid(child, 0)[1] == 0, mechanism.id
print(len(mechanisms.MECHANISMS))
"""


@pytest.fixture
def harness(monkeypatch: pytest.MonkeyPatch) -> Any:
    """Imports a module of the benchmarks, which are not installed."""
    monkeypatch.syspath_prepend(str(ROOT))
    return importlib.import_module


def run(module: str, tmp_path: Path, *arguments: str) -> tuple[str, list[dict[str, Any]]]:
    """Run a command of the benchmarks. Returns its output and the saved cells."""
    kept = tmp_path / "results.json"
    command = [sys.executable, "-m", module, "--scale", "tiny", "--rounds", "1", *arguments]
    places = ["--python", sys.executable, "--cache", str(tmp_path / "cache"), "--into", str(kept)]
    done = subprocess.run([*command, *places], cwd=ROOT, capture_output=True, text=True, timeout=60)
    assert done.returncode == 0, done.stderr
    return done.stdout, json.loads(kept.read_text())["cells"]


def test_one_tiny_row_is_measured_and_reported(tmp_path: Path) -> None:
    report, cells = run("benchmarks", tmp_path, "--rows", "drain-full-8", "--systems", "dura", "bare")

    assert {cell["system"]: cell["durability"]["synchronous"] for cell in cells} == {
        "dura": ["FULL"],
        "bare": ["FULL"],
    }
    assert all(cell["metrics"]["rate"] > 0 for cell in cells)
    assert "| no-op tasks/s, FULL, 8 workers" in report
    assert not list((tmp_path / "cache" / "stores").iterdir())


def test_functions_with_a_context_are_measured(tmp_path: Path) -> None:
    _, [cell] = run("benchmarks", tmp_path, "--rows", "map")
    assert cell["metrics"]["ratio"] > 0


def test_long_tasks_are_measured_against_their_targets(tmp_path: Path) -> None:
    rows = ["replay", "growth-children"]
    report, cells = run("benchmarks.long_tasks", tmp_path, "--rows", *rows, "--systems", "dura-functions")
    assert [cell["row"] for cell in cells] == rows
    assert "at most 3.00 x ordinary" in report
    assert "at most 15.00 x time for 100" in report


def test_results_of_other_rows_are_kept_when_a_row_is_measured_again(tmp_path: Path) -> None:
    run("benchmarks", tmp_path, "--rows", "counts", "--systems", "dura")
    _, cells = run("benchmarks", tmp_path, "--rows", "bulk", "--systems", "dura")
    assert [cell["row"] for cell in cells] == ["counts", "bulk"]


def test_the_engine_is_measured_with_and_without_a_mechanism(tmp_path: Path) -> None:
    report, cells = run(
        "benchmarks.ablation", tmp_path, "--without", "group-commit", "--rows", "drain-full-8"
    )
    assert [cell["system"] for cell in cells] == ["dura", "dura-without"]
    assert "| group commit" in report


def test_every_mechanism_can_be_switched_off_and_is_one_that_pools_use(tmp_path: Path) -> None:
    """Each in its own process. This fails if the engine no longer has, or no longer calls, what is replaced."""
    environment = {"PYTHONPATH": f"{ROOT / 'src'}:{ROOT}"}
    command = [sys.executable, "-c", EACH_IN_A_FORK, str(tmp_path)]
    done = subprocess.run(command, cwd=ROOT, env=environment, capture_output=True, text=True, timeout=60)
    assert done.returncode == 0, done.stderr
    assert int(done.stdout) > 0


def test_a_built_store_is_one_that_the_engine_could_have_left(tmp_path: Path, harness: Any) -> None:
    path = str(tmp_path / "store.db")
    DurableEngine(path).close()
    rows = {"completed": 300, "running": 200, "sleeping": 12_000, "pending": 50}
    harness("benchmarks.bulk_rows").add(path, rows)

    engine = DurableEngine(path)
    assert engine.check() == ()
    assert engine.task_counts_by_state() == rows
    assert engine.ready_run_count() == rows["pending"]
    claimed = [engine.claim_task(worker_id="w", timeout_secs=60) for _ in range(rows["pending"] + 1)]
    assert claimed.pop() is None, "leases and sleepers must be far from their time"
    ids = [task.task_id for task in claimed if task is not None]
    assert ids == sorted(ids), "ids must sort by time, as the engine's do"
    engine.close()


def test_a_ratio_is_calculated_in_each_round(harness: Any) -> None:
    results, cell = harness("benchmarks.results"), harness("benchmarks.results").Cell
    halved_in_the_second_round = [
        ("dura", 0, 400.0),
        ("huey", 0, 200.0),
        ("dura", 1, 200.0),
        ("huey", 1, 100.0),
    ]
    cells = [
        cell("row", system, number, "tiny", {"rate": rate})
        for system, number, rate in halved_in_the_second_round
    ]
    ratio = results.Results({}, cells=cells).against("row", ("dura", "rate"), ("huey", "rate"))
    assert (ratio.low, ratio.median, ratio.high) == (2.0, 2.0, 2.0)


def test_a_prepared_store_is_made_once_and_copied(tmp_path: Path, harness: Any) -> None:
    made: list[Path] = []

    def make(path: Path) -> None:
        made.append(path)
        path.write_text("rows")

    prepared = harness("benchmarks.prepared").PreparedStores(tmp_path / "prepared")
    for name in ("one.db", "two.db"):
        prepared.copy("signature-rows-1", tmp_path / name, make)
        assert (tmp_path / name).read_text() == "rows"
    assert len(made) == 1
    prepared.remove_large()
    prepared.remove_unused()
    assert (tmp_path / "prepared" / "signature-rows-1").exists(), "small stores are kept"
