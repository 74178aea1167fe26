"""Under pytest, the first spawn into an application's real store is reported, and nothing is refused."""

import subprocess
import sys

import pytest

from dura import pytest_plugin

TESTS = """
import sqlite3
import pytest
from dura import Dura, DurableEngine

def in_a_transaction(app, task):
    with app.transaction() as tx:
        tx.spawn(task)

WAYS = {
    "spawn": lambda app, task: task.spawn(),
    "transaction": in_a_transaction,
    "name": lambda app, task: app.engine.spawn_task(name="job", params={}),
    "many": lambda app, task: app.engine.spawn_many([{"name": "job", "params": {}}]),
}

def spawn_twice(app, way="spawn"):
    task = app.task(name="job")(lambda: None)
    WAYS[way](app, task)
    WAYS[way](app, task)
    assert sum(app.engine.task_counts_by_state().values()) == 2

@pytest.mark.parametrize("way", WAYS)
def test_real(way, caplog):
    app = Dura(f"{way}.db")
    app.engine.task_counts_by_state()
    assert not caplog.records
    spawn_twice(app, way)
    assert [(each.name, each.levelname) for each in caplog.records] == [("dura.pytest", "WARNING")]

def test_sandbox(dura_sandbox):
    spawn_twice(Dura("sandboxed.db"))

def test_temporary(tmp_path):
    spawn_twice(Dura(tmp_path / "temporary.db"))

def test_chosen():
    app = Dura("unused.db")
    app.use(engine := DurableEngine("chosen.db"))
    spawn_twice(app)
    engine.close()
"""


@pytest.mark.parametrize(
    "options", [[], ["-p", "xdist.plugin", "-n", "1", "--basetemp", "scratch"]], ids=" ".join
)
def test_each_real_store_is_named_once_in_the_summary(tmp_path, options):
    (tmp_path / "test_it.py").write_text(TESTS)
    plugin = ["--disable-plugin-autoload", "-p", "dura.pytest_plugin"]
    done = subprocess.run(
        [sys.executable, "-m", "pytest", "-q", "-W", "error::UserWarning", *plugin, *options],
        cwd=tmp_path, capture_output=True, text=True, timeout=120, check=False,
    )  # fmt: skip
    assert done.returncode == 0, done.stdout + done.stderr
    assert done.stdout.count("into the real store") == done.stdout.count("fixture dura_sandbox") == 4
    assert "test_it.py::test_real[spawn] has spawned a task" in done.stdout


def test_a_server_is_real_unless_its_address_says_otherwise():
    assert pytest_plugin.warning_for("postgresql://shop@db.invalid/shop") is not None
    assert pytest_plugin.warning_for("postgresql://shop@db.invalid/test_shop") is None
