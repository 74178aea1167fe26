"""`dura metrics` without a server, and its alert rules."""

import re
import shutil
import subprocess
import sys
from functools import partial
from pathlib import Path

import pytest

from cli.program.shop import Command, run_command
from dura import DurableEngine
from dura.metrics.gauges import GAUGES
from monitor.metrics.promtool import promtool
from monitor.metrics.scrapes import DOWN, parsed
from support.stores.stores import Address

ROOT = Path(__file__).parents[3]
RULES = ROOT / "examples" / "alert_rules.yml"


@pytest.fixture
def dura(capsys: pytest.CaptureFixture[str]) -> Command:
    return partial(run_command, capsys)


def test_text_and_json_have_the_same_samples(dura: Command, store: DurableEngine, path: Address) -> None:
    store.spawn_task(name="send", params=None, queue="mail")
    done = dura("metrics", path)
    assert (done.code, done.err) == (0, "")
    assert parsed(done.out)["dura_ready_runs", "mail"] == 1
    samples = dura("metrics", path, "--json").json["metrics"]
    assert len(samples) == len(parsed(done.out))
    assert {"name": "dura_ready_runs", "labels": {"queue": "mail"}, "value": 1} in samples


def test_a_missing_store_is_down_and_an_error(dura: Command, tmp_path: Path) -> None:
    done = dura("metrics", tmp_path / "missing.db")
    assert (done.code, parsed(done.out)) == (3, DOWN)
    assert "missing.db" in done.err


@pytest.mark.parametrize(
    ("options", "said"),
    [
        ("--port 0", "require --serve"),
        ("--host 127.0.0.1", "require --serve"),
        ("--serve --port 0 --json", "--json cannot be used with --serve"),
        ("--port 65536", "not a port"),
        ("--port http", "not a port"),
        ("--timeout 0", "longer than 0"),
    ],
)
def test_wrong_options_are_refused(dura: Command, options: str, said: str) -> None:
    done = dura("metrics", "store.db", *options.split())
    assert (done.code, done.out) == (2, "")
    assert said in done.err


def test_without_the_extra_it_says_what_to_install(dura: Command, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(sys.modules, "prometheus_client", None)
    done = dura("metrics", "store.db")
    assert (done.code, done.out) == (1, "")
    assert "pip install prometheus_client" in done.err
    assert dura("metrics", "--rules").code == 0


def test_other_commands_do_not_load_the_extra(empty_store: Path) -> None:
    program = (
        "import sys, dura.metrics; from dura.cli import main; main(['status', sys.argv[1], '--check']); "
        "assert 'prometheus_client' not in sys.modules"
    )
    subprocess.run([sys.executable, "-c", program, empty_store], check=True, capture_output=True, timeout=60)


def test_the_printed_rules_are_the_example_and_use_metrics_that_exist(dura: Command) -> None:
    done = dura("metrics", "--rules")
    assert (done.code, done.out) == (0, RULES.read_text())
    assert set(re.findall(r"dura_\w+", done.out)) <= {gauge.name for gauge in GAUGES}


def test_the_rules_fire_and_resolve(tmp_path: Path) -> None:
    promtool("check", "rules", "--lint-fatal", RULES)
    shutil.copy(RULES, tmp_path)
    promtool("test", "rules", shutil.copy(Path(__file__).with_name("rule_tests.yml"), tmp_path))


def test_the_manual_lists_every_metric_with_its_labels() -> None:
    page = (ROOT / "docs" / "reference" / "problems.md").read_text("utf-8")
    listed = re.findall(r"^\| `(dura_\w+)` \|([^|]*)\|", page, re.MULTILINE)
    assert {name: tuple(re.findall(r"\w+", labels)) for name, labels in listed} == {
        gauge.name: gauge.labels for gauge in GAUGES
    }
