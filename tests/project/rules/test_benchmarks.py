"""The benchmarks run, their large stores are sound, and their page says what was measured. No test judges a time."""

import importlib
import json
import os
import re
import sqlite3
import subprocess
import sys
import threading
from contextlib import closing
from itertools import pairwise
from pathlib import Path
from typing import Any
from xml.etree import ElementTree

import pytest

from dura import DurableEngine

pytestmark = pytest.mark.slow

ROOT = Path(__file__).parents[3]
PAGE = ROOT / "docs" / "benchmarks.md"

ROWS_OF_EACH_WORKLOAD = (
    ("steps", "async-steps", "mixed", "waiting"),
    ("processes", "spawn", "web-spawns", "requests"),
    ("latency", "recovery", "dry-run"),
    ("start", "help", "result", "save-to-retry"),
    ("claims", "first-screen", "monitor"),
    ("async-waiting", "replay", "turns", "growth-children", "in-turn-messages"),
    ("rates", "monitor-cursor"),
    ("answer", "tokens", "idle"),
    ("short-waits", "gather", "models", "commands"),
)
"""Each group is one run of the command, whose start takes as long as a tiny row."""

ROWS_ON_A_SERVER = (
    ("network-steps", "network-mixed", "network-limit", "network-idle", "postgres-queues"),
    ("fleet-sessions", "fleet-wakeups", "fleet-snapshot", "fleet-by-name"),
)


@pytest.fixture
def harness(monkeypatch: pytest.MonkeyPatch) -> Any:
    """Imports a module of the benchmarks, which are not installed."""
    monkeypatch.syspath_prepend(str(ROOT))
    return lambda name: importlib.import_module(f"benchmarks.{name}")


@pytest.fixture
def page(tmp_path: Path) -> Path:
    """A copy of the page, with a copy of its details in the same place as in the repository."""
    for file in (PAGE, ROOT / "benchmarks" / "README.md"):
        copy = tmp_path / file.relative_to(ROOT)
        copy.parent.mkdir()
        copy.write_bytes(file.read_bytes())
    return tmp_path / PAGE.relative_to(ROOT)


def details_of(page: Path) -> str:
    return (page.parents[1] / "benchmarks" / "README.md").read_text("utf-8")


def row_result(harness: Any, key: str, **rounds: list[float]) -> Any:
    """A row in which each named system has measured these values."""
    results = harness("results")
    series = [results.Series(title, [{key: value} for value in values]) for title, values in rounds.items()]
    return results.RowResult("2026-01-01", "abc1234", 1.0, 0.001, series, version="2.6.0")


def run_tiny(cache: Path, *rows: str, **variables: str) -> subprocess.CompletedProcess[str]:
    command = [sys.executable, "-m", "benchmarks", "--scale", "tiny", "--rows", *rows, "--peers"]
    places = ["--python", sys.executable, "--cache", str(cache)]
    return subprocess.run(
        [*command, *places], cwd=ROOT, env=os.environ | variables, capture_output=True, text=True, timeout=360
    )


@pytest.mark.parametrize("rows", ROWS_OF_EACH_WORKLOAD, ids="+".join)
def test_rows_are_measured_and_reported(rows: tuple[str, ...], tmp_path: Path, harness: Any) -> None:
    check_rows(rows, tmp_path, harness)


@pytest.mark.parametrize("rows", ROWS_ON_A_SERVER, ids="+".join)
def test_rows_on_a_server_are_measured_and_reported(
    rows: tuple[str, ...], server: object, tmp_path: Path, harness: Any
) -> None:
    if server is None:
        pytest.skip("these rows need PostgreSQL")
    check_rows(rows, tmp_path, harness)


def check_rows(rows: tuple[str, ...], tmp_path: Path, harness: Any) -> None:
    done = run_tiny(tmp_path, *rows)
    assert done.returncode == 0, done.stderr

    for row in rows:
        definition = harness("rows").ROWS[row]
        [series] = json.loads((tmp_path / "last-run.json").read_text())["rows"][row]["series"]
        keys = {key for measure in definition.measures for key in (measure.key, measure.reference) if key}
        assert keys <= series["rounds"][0].keys()
        assert f"| {definition.title}" in done.stdout
    assert not (tmp_path / "stores").exists()


@pytest.mark.skipif(sys.platform != "linux", reason="the row needs Linux")
def test_slow_disk_says_that_it_needs_a_compiler(tmp_path: Path) -> None:
    done = run_tiny(tmp_path, "slow-disk", PATH=str(tmp_path))
    assert done.returncode == 1
    assert "The row slow-disk is left out: it needs a C compiler" in done.stderr


@pytest.mark.parametrize("options", [{}, {"factory": type("Own", (sqlite3.Connection,), {})}])
def test_connection_is_not_closed_while_it_is_read_back(options, harness, monkeypatch):
    for module in (sqlite3, sqlite3.dbapi2):
        monkeypatch.setattr(module, "connect", module.connect)  # Restored afterwards.
    watch = harness("watching").Watch()
    watch.install()
    connection = sqlite3.connect(":memory:", check_same_thread=False, **options)
    owner = threading.Thread(target=connection.close)

    def close_meanwhile(cursor, row):
        if owner.ident is None:
            owner.start()
            owner.join(0.2)
        return row

    connection.row_factory = close_meanwhile
    watch.read_back(mine=False)
    owner.join()
    assert watch.durability() == {"synchronous": ["FULL"], "journal": ["memory"]}


@pytest.mark.parametrize(
    ("script", "reason"),
    [
        (None, "`restate-server` is not in PATH; install @restatedev/restate-server@"),
        ("echo restate-server {version}0", "has another version"),
        ("echo restate-server {version}", "is a script"),
        ("exit 1", "does not run"),
    ],
)
def test_peer_without_its_pinned_server_is_left_out(script, reason, harness, tmp_path, monkeypatch, capsys):
    command, row, restate = harness("__main__"), harness("rows").ROWS["result"], harness("systems").RESTATE
    if script:
        program = tmp_path / "restate-server"
        program.write_text(f"#!/bin/sh\n{script.format(version=restate.program.version)}\n")
        program.chmod(0o755)
        if not os.access(program, os.X_OK):
            pytest.skip("programs cannot run from the temporary folder")
    monkeypatch.setenv("PATH", str(tmp_path))
    assert command._systems(row, command._parser().parse_args([])) == [row.ours]
    first, second = capsys.readouterr().err.splitlines()
    assert first.startswith(f"{restate.title} is left out: ")
    assert reason in first
    assert "`temporal` is not in PATH" in second


def test_page_installs_the_pinned_servers(harness):
    for peer in harness("rows").ROWS["result"].peers:
        assert f" {peer.program.source.split()[0]}\n" in details_of(PAGE)


def test_each_headline_of_a_row_has_its_own_best_peer(page, harness):
    row = row_result(harness, "seconds", dura=[1], quick=[2], small=[9])
    for series, rate, memory in zip(row.series, (100, 300, 10), (1e6, 8e6, 4e6), strict=True):
        series.rounds[0] |= {"rate": rate, "memory": memory}
    harness("report").publish(harness("results").Results({"result": row}), page)
    texts = ElementTree.parse(page.parent / harness("report").CHART).findall("{*}text")
    bars = [(one.text, label.text) for one, label in pairwise(texts) if one.text.startswith("dura:")]
    assert bars == [
        ("dura: 1.00 s · quick: 2.00 s", "2.0 times faster"),
        ("dura: 100/s · quick: 300/s", "3.0 times slower"),
        ("dura: 1.00 MB · small: 4.00 MB", "4.0 times smaller"),
    ]


def test_process_that_fails_is_not_timed(harness: Any) -> None:
    with pytest.raises(RuntimeError, match="exited with code 1: no store"):
        harness("wall_time").median_seconds(["-c", "raise SystemExit('no store')"], 1)


def test_every_workload_is_tried(harness: Any) -> None:
    rows = harness("rows").ROWS
    tried = {rows[name].workload for group in (*ROWS_OF_EACH_WORKLOAD, *ROWS_ON_A_SERVER) for name in group}
    assert tried == {row.workload for row in rows.values()}


def test_built_store_is_one_that_the_engine_could_have_left(tmp_path: Path, harness: Any) -> None:
    path = str(tmp_path / "store.db")
    DurableEngine(path).close()
    rows = {"completed": 300, "sleeping": 12_000, "pending": 50}
    harness("bulk_rows").add(path, rows)

    engine = DurableEngine(path)
    assert engine.check() == ()
    assert engine.task_counts_by_state() == rows
    assert engine.ready_run_count() == rows["pending"]
    claimed = [engine.claim_task(worker_id="w", timeout_secs=60) for _ in range(rows["pending"] + 1)]
    assert claimed.pop() is None, "sleepers must be far from their time"
    ids = [task.task_id for task in claimed if task is not None]
    assert ids == sorted(ids), "ids must sort by time, as the engine's do"
    engine.close()


@pytest.mark.parametrize(
    "read",
    [
        {"synchronous": ["FULL", "NORMAL"], "journal": ["wal"]},
        {"synchronous": ["FULL"], "journal": ["delete"]},
        {"synchronous": [], "journal": []},
    ],
)
def test_other_durability_fails_the_measurement(read: dict[str, list[str]], harness: Any) -> None:
    watch = harness("watching").Watch()
    watch.add(read)
    with pytest.raises(RuntimeError, match="expected FULL and wal"):
        watch.verify("wal")


def test_durability_is_read_from_a_connection_that_returns_bytes(harness, tmp_path, monkeypatch):
    for module in (sqlite3, sqlite3.dbapi2):
        monkeypatch.setattr(module, "connect", module.connect)  # This takes `install` back at the end.
    watch = harness("watching").Watch()
    watch.install()
    with closing(sqlite3.connect(tmp_path / "store.db")) as connection:
        connection.text_factory = bytes
        watch.read_back(mine=False)
    assert watch.durability()["journal"] == ["delete"]


def test_durability_of_a_system_that_keeps_working_is_read_at_its_commits(harness, tmp_path, monkeypatch):
    for module in (sqlite3, sqlite3.dbapi2):
        monkeypatch.setattr(module, "connect", module.connect)  # Restored afterwards.
    watch = harness("watching").Watch(at_commit=True)
    watch.install()
    watch.synchronous = "FULL"
    with closing(sqlite3.connect(tmp_path / "store.db")) as connection:
        connection.execute("PRAGMA synchronous=NORMAL")
        watch.read_back(mine=False)
        assert watch.durability()["synchronous"] == []
        connection.commit()
    assert watch.durability() == {"synchronous": ["NORMAL"], "journal": ["delete"]}


def test_ratio_is_formed_in_each_round_that_has_both_values(harness: Any) -> None:
    ratio = harness("results").ratios([400.0, 200.0, None, 900.0], [200.0, 100.0, 50.0, None])
    assert (ratio.low, ratio.median, ratio.high) == (2.0, 2.0, 2.0)


def test_page_names_the_rows_that_dura_loses(page: Path, harness: Any) -> None:
    rows = {
        "empty": row_result(harness, "rate", dura=[80, 95, 130], huey=[100, 100, 100]),
        "empty-1": row_result(harness, "rate", dura=[60, 65, 70], huey=[100] * 3, potatoq=[90] * 3),
        "latency": row_result(harness, "seconds", dura=[1, 1, 1], huey=[2, 2, 2]),
        "recovery": row_result(harness, "seconds", dura=[3, 3, 3], DBOS=[2, 2, 2]),
    }
    harness("report").publish(harness("results").Results(rows), page)
    assert page.read_text("utf-8").split("<!-- losses -->\n\n")[1].split("\n\n")[0].splitlines() == [
        "- Empty tasks, 1 worker (compared with huey; potatoq)",
        "- Recovery after `kill -9`, `Dura` (compared with DBOS)",
    ]


@pytest.mark.parametrize(
    ("seconds", "expected"),
    [
        ([1.02, 1.03, 1.04], "tie"),
        ([1.05, 1.05, 1.05], "tie"),
        ([0.95, 0.95, 0.95], "tie"),
        ([0.6, 1.3, 1.4], "tie"),
        ([1.06, 1.06, 1.06], "**worse**"),
        ([0.94, 0.94, 0.94], "better"),
    ],
)
def test_page_counts_a_ratio_within_the_noise_as_a_tie(
    seconds: list[float], expected: str, page: Path, harness: Any
) -> None:
    rows = {"latency": row_result(harness, "seconds", dura=seconds, huey=[1, 1, 1])}
    harness("report").publish(harness("results").Results(rows), page)
    [line] = [line for line in details_of(page).splitlines() if line.startswith("| From spawn to start ")]
    assert line.split("|")[-2].strip() == expected
    assert ("- From spawn to start (" in page.read_text("utf-8")) == (expected == "**worse**")


@pytest.mark.parametrize(("seconds", "quartiles"), [([2], "measured once"), ([2, 2, 2], "2.00 to 2.00")])
def test_only_a_repeated_measurement_has_quartiles(
    seconds: list[float], quartiles: str, harness: Any
) -> None:
    rows = {"latency": row_result(harness, "seconds", dura=seconds, huey=[1] * len(seconds))}
    line = harness("report").report(harness("results").Results(rows)).splitlines()[2]
    assert line.split("|")[-3].strip() == quartiles


def test_a_title_names_one_row_on_both_pages(harness: Any) -> None:
    rows = harness("rows")
    named = {
        *((row.title, row.id) for row in rows.PUBLISHED),
        *((title, name) for name, title in rows.HEADLINES.items()),
    }
    assert len({title for title, _ in named}) == len(named)


def test_page_has_a_chart_that_compares_dura_with_the_fastest_other_product(page: Path, harness: Any) -> None:
    rows = {
        "steps": row_result(harness, "rate", dura=[400], slow=[10], fast=[100], **{"dura 1.3.0": [300]}),
        "spawn": row_result(harness, "rate", dura=[100], failed=[]),
        "latency": row_result(harness, "seconds", dura=[2], **{"<huey>": [1]}),
    }
    rows["spawn"].series[1].rounds.append({})
    harness("report").publish(harness("results").Results(rows), page)

    assert "](figures/benchmarks.svg)" in page.read_text("utf-8")
    svg = ElementTree.fromstring((page.parent / "figures" / "benchmarks.svg").read_text("utf-8"))
    assert {"4.0 times faster", "no comparison", "2.0 times slower"} <= set(svg.itertext())
    background, faster, slower = (rect.attrib for rect in svg.findall("{*}rect"))
    assert (background["width"], background["height"]) == (svg.get("width"), svg.get("height"))
    assert float(faster["width"]) == pytest.approx(2 * float(slower["width"]), abs=0.2)
    assert float(slower["x"]) + float(slower["width"]) == pytest.approx(float(faster["x"]), abs=0.2)


def test_page_says_whether_its_rows_share_a_release_and_a_machine(page: Path, harness: Any) -> None:
    rows = {name: row_result(harness, "rate", dura=[1]) for name in ("empty", "spawn")}
    harness("report").publish(harness("results").Results(rows), page)
    assert "at commit abc1234 of dura 2.6.0, on one machine." in page.read_text("utf-8")

    rows["spawn"].commit, rows["spawn"].machine = "def5678", {"processor": "Other"}
    rows["spawn"].version = "2.7.0"
    harness("report").publish(harness("results").Results(rows), page)
    assert "at 2 different commits of dura 2.6.0 and 2.7.0, on more than one machine." in page.read_text(
        "utf-8"
    )
    assert "- Commit def5678: `spawn`" in details_of(page).split("**Machine:** Other.")[1]


def test_page_shows_a_rate_limit_that_was_exceeded_in_only_one_round(page: Path, harness: Any) -> None:
    rows = {"rates": row_result(harness, "steps busiest", dura=[1.0, 1.04, 0.98])}
    harness("report").publish(harness("results").Results(rows), page)
    assert re.search(r"Rate limit, steps: busiest second +\| +104 % ", details_of(page))


def test_page_leaves_out_a_measure_that_is_newer_than_the_results(page: Path, harness: Any) -> None:
    rows = {"steps": row_result(harness, "rate", dura=[2])}
    harness("report").publish(harness("results").Results(rows), page)
    assert "`Dura`, with the pool's start" not in details_of(page)

    rows["steps"].series[0].rounds[0]["rate with start"] = 1
    harness("report").publish(harness("results").Results(rows), page)
    assert re.search(r"`Dura`, with the pool's start +\| +1.00/s ", details_of(page))


def test_interrupted_run_keeps_its_finished_rows_and_the_earlier_ones(
    tmp_path: Path, page: Path, harness: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    command, results, saved = harness("__main__"), harness("results"), tmp_path / "results.json"
    earlier = {name: row_result(harness, "rate", dura=[11.1]) for name in ("empty", "spawn")}
    results.Results(earlier).save(saved)

    def run(runner: Any, row: Any, *_: Any) -> Any:
        if row.id == "spawn":
            raise KeyboardInterrupt
        return row_result(harness, "rate", dura=[22.2])

    monkeypatch.setattr(command, "PAGE", page)
    monkeypatch.setattr(command, "PUBLISHED_RESULTS", saved)
    monkeypatch.setattr(command.Runner, "run", run)
    monkeypatch.setattr(command.Environments, "interpreter", lambda *_: sys.executable)
    arguments = [
        "--publish",
        "--rows",
        "empty",
        "spawn",
        "--python",
        sys.executable,
        "--cache",
        str(tmp_path),
    ]
    monkeypatch.setattr(sys, "argv", ["benchmarks", *arguments])
    assert command.main() == 1

    rows = results.load_results(saved).rows
    assert (rows["empty"].series[0].rounds, rows["spawn"]) == ([{"rate": 22.2}], earlier["spawn"])
    assert all(figure in details_of(page) for figure in ("22.2/s", "11.1/s"))


def test_run_against_a_commit_prints_that_commit_and_publishes_only_the_peers(
    tmp_path: Path,
    page: Path,
    harness: Any,
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture[str],
) -> None:
    command, saved = harness("__main__"), tmp_path / "results.json"

    def run(runner: Any, row: Any, systems: Any, rounds: int) -> Any:
        return row_result(harness, "delayed", **{system.title: [1] for system in systems})

    monkeypatch.setattr(command, "PAGE", page)
    monkeypatch.setattr(command, "PUBLISHED_RESULTS", saved)
    monkeypatch.setattr(command, "git", lambda *_: "def5678")
    monkeypatch.setattr(command.Runner, "run", run)
    monkeypatch.setattr(command.Environments, "interpreter", lambda *_: sys.executable)
    arguments = ["--publish", "--against", "v1", "--rows", "fleet-wakeups", "--cache", str(tmp_path)]
    monkeypatch.setattr(sys, "argv", ["benchmarks", *arguments])
    assert command.main() == 0

    assert re.search(r"\| dura at def5678 +\| +1.00 s ", capsys.readouterr().out)
    published = harness("results").load_results(saved).rows["fleet-wakeups"]
    peers = harness("rows").ROWS["fleet-wakeups"].peers
    assert [series.title for series in published.series] == ["dura", *(peer.title for peer in peers)]


def test_page_shows_the_saved_results(page: Path, harness: Any) -> None:
    harness("report").publish(harness("results").load_results(ROOT / "benchmarks" / "results.json"), page)
    for name in (PAGE.name, harness("report").CHART, harness("report").DETAILS):
        written, committed = ((folder / name).read_text("utf-8") for folder in (page.parent, PAGE.parent))
        assert written == committed, "run `python -m benchmarks --rewrite`"
