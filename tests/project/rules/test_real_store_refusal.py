"""Under pytest, an application neither spawns nor starts workers on its real store, unless `dura_isolate` is false."""

import subprocess
import sys
from contextlib import closing
from types import SimpleNamespace

import pytest

from dura import DurableEngine, pytest_plugin

pytestmark = pytest.mark.slow

CONFTEST = """
from dura import Dura

early = Dura("real.db")
early.engine
"""

TESTS = """
import asyncio, sqlite3, threading
from contextlib import closing
import pytest
from conftest import early
from dura import Dura, DurableEngine, EngineError, run_worker, run_workers

def in_a_transaction(app, task):
    with app.transaction() as tx:
        tx.spawn(task)

def on_a_connection(app, task):
    with closing(sqlite3.connect(app.engine.db_path)) as connection, connection:
        connection.execute("BEGIN IMMEDIATE")
        app.using(connection).spawn(task)

def workers(app, task):
    with app.workers(1):
        pass

async def aworkers(app):
    async with app.aworkers(1):
        pass

(stopped := threading.Event()).set()
HANDLERS = {"handlers": {"job": print}, "stop_event": stopped}
WAYS = {
    "spawn": lambda app, task: task.spawn(),
    "aspawn": lambda app, task: asyncio.run(task.aspawn()),
    "transaction": in_a_transaction,
    "using": on_a_connection,
    "name": lambda app, task: app.engine.spawn_task(name="job", params={}),
    "many": lambda app, task: app.engine.spawn_many([{"name": "job", "params": {}}]),
    "rerun": lambda app, task: app.engine.rerun_task(next(iter(app.find())).task_id),
    "schedule": lambda app, task: app.engine.run_schedule("nightly"),
    "workers": workers,
    "aworkers": lambda app, task: asyncio.run(aworkers(app)),
    "run_worker": lambda app, task: run_worker(engine=app.engine, worker_id="w", **HANDLERS),
    "run_workers": lambda app, task: run_workers(engine=app.engine, worker_count=1, **HANDLERS),
}

def use(app, way="spawn"):
    WAYS[way](app, app.task(name="job")(lambda: None))

@pytest.mark.parametrize("way", WAYS)
def test_real(way):
    with pytest.raises(EngineError, match="real.db.*dura_isolate = true.*dura_isolate = false"):
        use(Dura("real.db"), way)

def test_opened_by_conftest():
    with pytest.raises(EngineError, match="real store"):
        use(early)

def test_sandbox(dura_sandbox):
    use(Dura("real.db"))

@pytest.mark.parametrize("way", ["spawn", "workers"])
def test_temporary(tmp_path, way):
    use(Dura(tmp_path / "temporary.db"), way)

def test_chosen():
    app = Dura("real.db")
    app.use(engine := DurableEngine("chosen.db"))
    use(app)
    engine.close()
"""

SPAWN = """
from dura import Dura

def spawn():
    Dura("real.db").task(name="job")(lambda: None).spawn()

def test_it():
    spawn()
"""

PYTEST = ["-q", "--disable-plugin-autoload", "-p", "dura.pytest_plugin"]


def python(folder, *arguments):
    return subprocess.run(
        [sys.executable, *arguments], cwd=folder, capture_output=True, text=True, timeout=300, check=False
    )


def stored(folder):
    with closing(DurableEngine(folder / "real.db")) as real:
        return real.task_counts_by_state()


@pytest.mark.parametrize(
    "options", [[], ["-p", "xdist.plugin", "-n", "1", "--basetemp", "scratch"]], ids=" ".join
)
def test_every_way_to_spawn_or_to_start_workers_is_refused(tmp_path, options):
    with closing(DurableEngine(tmp_path / "real.db")) as real:
        real.spawn_task(name="job", params={})
    (tmp_path / "conftest.py").write_text(CONFTEST)
    (tmp_path / "test_it.py").write_text(TESTS)
    done = python(tmp_path, "-m", "pytest", *PYTEST, *options)
    assert done.returncode == 0, done.stdout + done.stderr
    assert stored(tmp_path) == {"pending": 1}


@pytest.mark.parametrize(("value", "tasks"), [("true", {}), ("false", {"pending": 1})])
def test_both_advised_settings_let_the_test_pass(tmp_path, value, tasks):
    (tmp_path / "test_it.py").write_text(SPAWN)
    (tmp_path / "pytest.ini").write_text(f"[pytest]\ndura_isolate = {value}\n")
    done = python(tmp_path, "-m", "pytest", *PYTEST)
    assert (done.returncode, stored(tmp_path)) == (0, tasks), done.stdout


def test_a_spawn_at_an_import_is_refused_in_an_isolated_suite(tmp_path):
    (tmp_path / "test_it.py").write_text(f"{SPAWN}\nspawn()")
    done = python(tmp_path, "-m", "pytest", *PYTEST, "-o", "dura_isolate=true")
    assert ("move this call into one" in done.stdout, stored(tmp_path)) == (True, {})


def test_the_refusal_ends_with_the_session(tmp_path):
    (tmp_path / "conftest.py").write_text(CONFTEST)
    spawn = "from conftest import early; early.task(name='job')(lambda: None).spawn()"
    done = python(tmp_path, "-c", f"import pytest; pytest.main({PYTEST}); {spawn}")
    assert stored(tmp_path) == {"pending": 1}, done.stderr


@pytest.mark.parametrize(
    ("store", "is_real"),
    [
        ("postgresql://shop@db.invalid/shop", True),
        ("postgresql://shop@db.invalid/test_shop", False),
        ("postgresql:///shop?host=/tmp", True),
        pytest.param(
            "postgresql:///shop?host=/tmp/server",
            False,
            marks=pytest.mark.posix(reason="names a Unix socket"),
        ),
        ("/srv/test/shop.db", True),
        ("/tmp/project/shop.db", True),
        ("/tmp/other/shop.db", False),
        ("/scratch/shop.db", False),
    ],
)
def test_which_stores_are_real(store, is_real, monkeypatch, tmp_path):
    root = tmp_path.joinpath("/")
    config = SimpleNamespace(
        rootpath=root / "tmp/project",
        invocation_params=SimpleNamespace(dir=root),
        getini=lambda _: None,
        getoption=lambda *_: "/scratch",
    )
    monkeypatch.setattr(pytest_plugin, "_sessions", [config])
    assert (pytest_plugin.refusal_for(store if ":" in store else str(root / store)) is not None) == is_real
