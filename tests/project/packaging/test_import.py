"""What modules may load and contain: `import dura` only loads the standard library, and SQL has its packages."""

import ast
import json
import pkgutil
import re
import subprocess
import sys
import sysconfig
from graphlib import TopologicalSorter
from pathlib import Path
from types import ModuleType

import pytest

import dura
import dura.records
import dura.workers
from support.runner.needs import require_group

pytestmark = pytest.mark.slow

LISTS_WHAT_IT_LOADED = """
import sys
from pathlib import Path
before = set(sys.modules)
{statement}
import ast
import json
print(json.dumps(sorted(set(sys.modules) - before)))
"""

MOST_MODULES_OF_A_SPAWN = 85
"""Each module makes every script start later. Import a new one late if a spawn does not need it."""

DOES_RARE_THINGS = """
import multiprocessing, os, signal, sys, threading
from decimal import Decimal
from dura import Context, Cron, Dura, GiveUp, StepFailed, run_workers

app, late = Dura({store!r}), []

class Watcher:
    def find_spec(self, module, *_):
        if module.startswith(("dura", "cronsim")) and any("worker" in thread.name for thread in threading.enumerate()):
            late.append(module)

sys.meta_path.insert(0, Watcher())

def fail():
    error = GiveUp("password=secret")
    error.response = object()
    raise error

def look_around():
    app.engine.open_questions(), app.engine.cleanup(), app.engine.check()
    app.emit("paid", Decimal(1))
    app.add_schedule("nightly", Cron("0 3 * * *"), rare)

@app.task
def rare(ctx: Context) -> None:
    try:
        ctx.step("fail", fail)
    except StepFailed:
        ctx.step("look around", look_around)
    print(late, flush=True)
    os.kill((multiprocessing.parent_process() or multiprocessing.current_process()).pid, signal.SIGTERM)

if __name__ == "__main__":
    rare.spawn()
    {run}
"""


def loaded_by(statement: str, *, with_packages: bool = False) -> set[str]:
    path = source_path() + ([sysconfig.get_path("purelib")] if with_packages else [])
    # -I and -S keep site-packages' own start-up hooks (an editable install's finder) out of the comparison.
    done = subprocess.run(
        [sys.executable, "-I", "-S", "-c", f"import sys; sys.path[:0] = {path!r}\n"
         + LISTS_WHAT_IT_LOADED.format(statement=statement)],
        capture_output=True, text=True, check=True, timeout=60,
    )  # fmt: skip
    return set(json.loads(done.stdout))


def source_path() -> list[str]:
    assert dura.__file__ is not None
    return [dura.__file__.removesuffix("/dura/__init__.py")]


def packages(modules: set[str]) -> set[str]:
    return {module.partition(".")[0] for module in modules}


def modules_in(package: str, modules: set[str]) -> set[str]:
    return {module.removeprefix(f"{package}.") for module in modules if module.startswith(f"{package}.")}


def test_import_dura_loads_the_standard_library_only() -> None:
    standard = {*sys.stdlib_module_names, "_missing_stdlib_info"}  # Python does not list this one.
    others = packages(loaded_by("from dura import *")) - standard
    assert {name for name in others if not name.startswith("_sysconfigdata")} == {"dura"}


def test_a_program_that_only_looks_loads_neither_the_engine_nor_the_pool() -> None:
    for statement in (
        "import dura",
        "import dura.monitor",
        "from dura.cli.commands import COMMANDS; dict(COMMANDS)",
    ):
        loaded = loaded_by(statement)
        assert (
            not {"dura.engine", "dura.workers", "dura.db.sqlite.database", "importlib.metadata"} & loaded
        ), statement


def test_no_module_of_the_engine_loads_the_user_interface() -> None:
    modules = [
        found.name
        for found in pkgutil.iter_modules(dura.__path__)
        if found.name not in ("cli", "__main__", "pytest_plugin")
    ]
    loaded = loaded_by("; ".join(f"import dura.{name}" for name in modules))
    assert not packages(loaded) & {"textual", "rich", "dura_tui"}


def test_an_application_without_a_server_loads_nothing_of_it(tmp_path: Path) -> None:
    program = (
        f"from dura import Dura; app = Dura({str(tmp_path / 'store.db')!r}); job = app.task(name='job')(lambda: 1)\n"
        "with app.workers(1): job.spawn().result()"
    )
    assert not {
        module for module in loaded_by(program, with_packages=True) if re.search("postgres|psycopg", module)
    }


def test_the_main_thread_of_a_pool_imports_nothing_once_its_workers_run(tmp_path):
    """Python drops a Ctrl-C that arrives while an import releases its lock."""
    program = f"""
import sys, threading
from dura import DurableEngine, run_workers
engine, stop, late = DurableEngine({str(tmp_path / "store.db")!r}), threading.Event(), []
engine.spawn_task(name="stop", params=None)
def note(event, arguments):
    names = [thread.name for thread in threading.enumerate()] if event == "import" else []
    if threading.current_thread() is threading.main_thread() and any("worker" in name for name in names):
        late.append(arguments[0])
sys.addaudithook(note)
run_workers(engine, handlers={{"stop": lambda *_: stop.set()}}, worker_count=1, stop_event=stop)
assert not late, late
"""
    subprocess.run([sys.executable, "-c", program], check=True, timeout=120)


@pytest.mark.parametrize(
    "run",
    [
        "app.run(1)",
        "app.run(1, supervise=True)",
        "run_workers(app.engine, handlers=app.handlers(), worker_count=1)",
    ],
)
def test_a_running_pool_imports_nothing_of_dura(tmp_path: Path, run: str) -> None:
    """A deploy may have replaced the files."""
    program = tmp_path / "program.py"
    program.write_text(DOES_RARE_THINGS.format(store=str(tmp_path / "store.db"), run=run))
    done = subprocess.run([sys.executable, program], capture_output=True, text=True, timeout=120)
    assert done.stdout == "[]\n", done.stderr


def test_a_pool_starts_without_the_rows_of_the_monitor(tmp_path: Path) -> None:
    """Making their classes would take a quarter of the time in which a killed worker comes back."""
    path = str(tmp_path / "store.db")
    dura.DurableEngine(path).close()
    program = (
        f"from dura import Dura; app = Dura({path!r}); job = app.task(name='job')(lambda: 1)\n"
        "with app.workers(1): job.spawn().result()"
    )
    loaded = modules_in("dura.records.monitor", loaded_by(program, with_packages=True))
    assert not {"list_rows", "snapshot", "task_detail"} & loaded


def test_a_pool_of_an_engines_handlers_loads_nothing_that_only_an_application_needs(tmp_path):
    program = f"""
import threading
from dura import DurableEngine, run_workers
engine, stop = DurableEngine({str(tmp_path / "store.db")!r}), threading.Event()
engine.spawn_task(name="stop", params=None)
run_workers(engine, handlers={{"stop": lambda *_: stop.set()}}, worker_count=1, stop_event=stop)
"""
    assert not {"dura.app", "dura.workers.aio", "asyncio"} & loaded_by(program, with_packages=True)


def test_a_running_pool_of_an_engines_handlers_imports_nothing_of_dura(tmp_path):
    program = f"""
import sys, threading
from dura import DurableEngine, keep_alive, raise_if_cancelled, run_workers
engine, stop, late = DurableEngine({str(tmp_path / "store.db")!r}), threading.Event(), set()
engine.spawn_task(name="rare", params=None)

def rare(engine, task):
    before = set(sys.modules)
    with keep_alive(engine, task, at_most_secs=60):
        raise_if_cancelled()
        engine.checkpoint(task_id=task.task_id, step_name="first", fn=lambda: 1)
    engine.emit_event(event_name="paid", payload=1)
    engine.open_questions(), engine.cleanup(), engine.check()
    late.update(name for name in sys.modules.keys() - before if name.startswith("dura"))
    stop.set()

run_workers(engine, handlers={{"rare": rare}}, worker_count=1, stop_event=stop)
assert not late, late
"""
    subprocess.run([sys.executable, "-c", program], check=True, timeout=120)


def test_a_pool_has_loaded_what_the_applications_monitor_reads_with(tmp_path: Path) -> None:
    program = f"""
import sys
from dura import Dura
from dura.monitor import Monitor
from dura.records import Want
app = Dura({str(tmp_path / "store.db")!r})
app.task(name="job")(lambda: 1)
with app.workers(1), Monitor(app.path) as monitor:
    before = set(sys.modules)
    monitor.snapshot(Want(holdups=True, symptoms=True, open_failures=True, audit=5, namespaces=True))
    assert not [name for name in sys.modules.keys() - before if name.startswith("dura")]
"""
    subprocess.run([sys.executable, "-c", program], check=True, timeout=120)


@pytest.mark.parametrize("options", ["", "key='k', delay=5, meta={'a': 'b'}"])
def test_a_spawn_loads_nothing_that_only_pools_operators_or_the_monitor_need(
    tmp_path: Path, options: str
) -> None:
    path = str(tmp_path / "store.db")
    dura.DurableEngine(path).close()
    job = f"Dura({path!r}).task(name='job')(lambda: 1)"
    loaded = loaded_by(f"from dura import Dura; {job}.options({options}).spawn()")
    assert modules_in("dura.records", loaded) == set()
    assert modules_in("dura.store", loaded) <= {
        "spawning", "spawning.new_task", "spawning.insert_tasks", "spawning.idempotency_keys",
    }  # fmt: skip
    assert not {"monitor", "workers", "timing", "redaction", "app.execution", "app.replay"} & modules_in(
        "dura", loaded
    )
    assert not {"asyncio", "ctypes", "socket", "uuid"} & loaded
    assert len(modules_in("dura", loaded)) <= MOST_MODULES_OF_A_SPAWN


@pytest.mark.parametrize(
    ("words", "not_needed"),
    [
        (["emit", "paid"], {"monitor", "records.monitor.list_rows", "filters", "actions.requeue"}),
        (["tasks"], {"engine", "actions", "monitor.task.explain", "monitor.problems.collect"}),
        (["status"], {"engine", "actions", "monitor.task.explain", "filters", "timing"}),
    ],
)
def test_a_command_loads_only_what_it_needs(tmp_path: Path, words: list[str], not_needed: set[str]) -> None:
    path = str(tmp_path / "store.db")
    dura.DurableEngine(path).close()
    words = [words[0], path, *words[1:]]
    program = (
        "import contextlib, os; from dura.cli import main\n"
        f"with contextlib.redirect_stdout(open(os.devnull, 'w')): assert main({words!r}) == 0"
    )
    assert not not_needed & modules_in("dura", loaded_by(program, with_packages=True))


def test_threads_can_make_their_first_calls_at_the_same_time(tmp_path: Path) -> None:
    """Each call loads modules, and none of them may meet another thread's unfinished import."""
    program = f"""
import sys, threading
from concurrent.futures import ThreadPoolExecutor
from dura import Dura
app = Dura({str(tmp_path / "store.db")!r})
job = app.task(name="job")(lambda password="secret": None)
handle = app.task(name="first")(lambda: None).spawn()
calls = [
    job.spawn, job.options(key="k").spawn, handle.info, handle.status, app.find, app.register_rules,
    lambda: handle.send(1), lambda: app.emit("e"), lambda: list(handle.stream(follow=False)),
    lambda: app.add_schedule("s", "1h", job), lambda: __import__("dura.redaction"),
]
barrier = threading.Barrier(len(calls))
sys.setswitchinterval(1e-5)
with ThreadPoolExecutor(len(calls)) as threads:
    list(threads.map(lambda call: (barrier.wait(), call()), calls))
"""
    subprocess.run([sys.executable, "-c", program], check=True, timeout=120)


def test_every_lazy_import_names_something_that_exists() -> None:
    """Python would report a wrong name only at its first use."""
    for file in Path(dura.__file__).parents[1].rglob("*.py"):
        for node in ast.parse(file.read_text("utf-8")).body:
            if isinstance(node, ast.ImportFrom) and node.is_lazy and node.module.startswith("dura"):
                for each in node.names:
                    pkgutil.resolve_name(f"{node.module}.{each.name}")


def test_no_optional_package_is_a_lazy_global() -> None:
    """freezegun and pytest carry out each lazy import that they see."""
    packages = {
        (getattr(node, "module", None) or node.names[0].name).partition(".")[0]
        for file in Path(dura.__file__).parents[1].rglob("*.py")
        for node in ast.parse(file.read_text("utf-8")).body
        if getattr(node, "is_lazy", False)
    }
    assert packages - sys.stdlib_module_names == {"dura", "dura_tui", "cronsim", "rich", "textual"}


def test_the_help_loads_no_command_and_no_records() -> None:
    loaded = loaded_by("from dura.cli.commands import overall_help; overall_help()")
    assert modules_in("dura.cli.commands", loaded) == set()
    assert not {"dura.records", "dura.store", "dura.monitor"} & loaded


def test_import_dura_starts_no_thread_and_opens_no_file() -> None:
    script = (
        f"import sys; sys.path[:0] = {source_path()!r}\n"
        "import os, threading\n"
        "before = sorted(os.listdir('/proc/self/fd'))\n"
        "import dura\n"
        "assert threading.active_count() == 1\n"
        "assert sorted(os.listdir('/proc/self/fd')) == before\n"
    )
    subprocess.run([sys.executable, "-I", "-S", "-c", script], check=True, timeout=60)


@pytest.mark.parametrize("package", [dura, dura.records, dura.workers], ids=lambda package: package.__name__)
def test_every_public_name_is_there(package: ModuleType) -> None:
    assert set(package.__all__) <= set(dir(package))
    assert [name for name in package.__all__ if not hasattr(package, name)] == []


def test_the_public_names_are_sorted() -> None:
    assert sorted(dura.__all__) == dura.__all__


def test_a_name_that_is_not_there_is_reported_as_by_any_module() -> None:
    with pytest.raises(AttributeError, match="module 'dura' has no attribute 'DurableEngin'"):
        dura.DurableEngin  # type: ignore[attr-defined]  # noqa: B018
    with pytest.raises(ImportError, match="cannot import name 'DurableEngin' from 'dura'"):
        from dura import DurableEngin  # type: ignore[attr-defined]  # noqa: F401


def test_all_sql_is_in_the_store_or_the_monitor() -> None:
    source = Path(dura.__file__).parents[1]
    found = [
        f"{file.relative_to(source)}:{node.lineno}"
        for file in [*source.rglob("dura/**/*.py"), *source.rglob("dura_tui/**/*.py")]
        if {"db", "store", "monitor"}.isdisjoint(file.relative_to(source).parts)
        for node in ast.walk(ast.parse(file.read_text("utf-8")))
        if isinstance(node, ast.Constant)
        and re.match(r"\s*(SELECT|INSERT|UPDATE|DELETE|PRAGMA|BEGIN)\s", str(node.value))
    ]
    assert found == []


def test_only_one_package_asks_which_system_it_is_on():
    """mypy finds the other half, the names that a system lacks: `make static` runs it for each of the three."""
    source = Path(dura.__file__).parents[1]
    asking = re.compile(
        r"sys\.platform|os\.name\b|import platform|(?:has|get)attr\((?:os|select|signal)\b|/proc/"
    )
    files = [*source.rglob("dura/**/*.py"), *source.rglob("dura_tui/**/*.py")]
    asking_files = [file for file in files if asking.search(file.read_text("utf-8"))]
    assert asking_files
    assert [file for file in asking_files if not file.is_relative_to(source / "dura/base/system")] == []


def test_no_modules_import_each_other_in_a_circle():
    """Lazy imports count too."""
    require_group("lint", "grimp")
    import grimp

    graph = grimp.build_graph("dura", "dura_tui", cache_dir=None)
    imported = {module: graph.find_modules_directly_imported_by(module) for module in graph.modules}
    assert len([*TopologicalSorter(imported).static_order()]) == len(imported)


def test_no_module_has_the_name_of_something_that_its_package_exports():
    """Importing the module would replace that attribute of the package."""
    for file in Path(dura.__file__).parents[1].rglob("__init__.py"):
        imports = [
            node for node in ast.parse(file.read_text("utf-8")).body if isinstance(node, ast.ImportFrom)
        ]
        names = {each.name for node in imports for each in node.names}
        assert not names & {module.stem for module in file.parent.iterdir()}, file
