"""What modules may load and contain: `import dura` only loads the standard library, and all SQL is in the store."""

from __future__ import annotations

import ast
import json
import pkgutil
import re
import subprocess
import sys
from pathlib import Path

import pytest

import dura

LISTS_WHAT_IT_LOADED = """
import sys
from pathlib import Path
before = set(sys.modules)
{statement}
import ast
import json
print(json.dumps(sorted(set(sys.modules) - before)))
"""


def loaded_by(statement: str) -> set[str]:
    # -I and -S keep site-packages' own start-up hooks (an editable install's finder) out of the comparison.
    done = subprocess.run(
        [sys.executable, "-I", "-S", "-c", f"import sys; sys.path[:0] = {source_path()!r}\n"
         + LISTS_WHAT_IT_LOADED.format(statement=statement)],
        capture_output=True, text=True, check=True, timeout=60,
    )  # fmt: skip
    return set(json.loads(done.stdout))


def source_path() -> list[str]:
    assert dura.__file__ is not None
    return [dura.__file__.removesuffix("/dura/__init__.py")]


def packages(modules: set[str]) -> set[str]:
    return {module.partition(".")[0] for module in modules}


def test_import_dura_loads_the_standard_library_only() -> None:
    assert packages(loaded_by("from dura import *")) - sys.stdlib_module_names == {"dura"}


def test_a_program_that_only_looks_loads_neither_the_engine_nor_the_pool() -> None:
    for statement in ("import dura", "import dura.monitor", "import dura.cli"):
        loaded = loaded_by(statement)
        assert (
            not {"dura.engine", "dura.workers", "dura.store.sqlite.database", "importlib.metadata"} & loaded
        ), statement


def test_no_module_of_the_engine_loads_the_user_interface() -> None:
    modules = [
        found.name
        for found in pkgutil.iter_modules(dura.__path__)
        if found.name not in ("cli", "__main__", "pytest_plugin")
    ]
    loaded = loaded_by("; ".join(f"import dura.{name}" for name in modules))
    assert not packages(loaded) & {"textual", "rich", "dura_tui"}


def test_a_program_on_the_engine_loads_nothing_of_the_layer_for_applications(tmp_path: Path) -> None:
    program = (
        "import threading; from dura import DurableEngine, run_workers; stop = threading.Event(); "
        f"engine = DurableEngine({str(tmp_path / 'store.db')!r}); "
        "engine.spawn_task(name='job', params=None); "
        "run_workers(engine, handlers={'job': lambda engine, task: stop.set()}, worker_count=1, stop_event=stop)"
    )
    loaded = loaded_by(program)
    layer = {
        "dura.values",
        "dura.forms",
        "dura.store.operations.questions",
        "dura.workers.aio.async_runs",
        "asyncio",
    }
    assert not loaded & layer
    assert not {module for module in loaded if module.startswith("dura.app")}


def test_an_application_without_schedules_and_server_loads_nothing_of_them(tmp_path: Path) -> None:
    program = (
        f"from dura import Dura; app = Dura({str(tmp_path / 'store.db')!r}); job = app.task(name='job')(lambda: 1)\n"
        "with app.workers(1): job.spawn().result()"
    )
    assert not {
        module for module in loaded_by(program) if re.search("schedule|timing|cron|postgres|copying", module)
    }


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


def test_every_public_name_is_there() -> None:
    assert [name for name in dura.__all__ if not hasattr(dura, name)] == []
    assert sorted(dura.__all__) == dura.__all__
    assert set(dura.__all__) <= set(dir(dura))


def test_a_name_that_is_not_there_is_reported_as_by_any_module() -> None:
    with pytest.raises(AttributeError, match="module 'dura' has no attribute 'DurableEngin'"):
        dura.DurableEngin  # type: ignore[attr-defined]  # noqa: B018
    with pytest.raises(ImportError, match="cannot import name 'DurableEngin' from 'dura'"):
        from dura import DurableEngin  # type: ignore[attr-defined]  # noqa: F401


def test_the_table_of_keys_is_where_released_scripts_import_it():
    from dura_tui import keys
    from dura_tui.settings import keys as moved

    assert (keys.FIXED, keys.grouped) == (moved.FIXED, moved.grouped)


def test_all_sql_is_in_the_store() -> None:
    source = Path(dura.__file__).parents[1]
    found = [
        f"{file.relative_to(source)}:{node.lineno}"
        for file in [*source.rglob("dura/**/*.py"), *source.rglob("dura_tui/**/*.py")]
        if "store" not in file.relative_to(source).parts
        for node in ast.walk(ast.parse(file.read_text("utf-8")))
        if isinstance(node, ast.Constant)
        and re.match(r"\s*(SELECT|INSERT|UPDATE|DELETE|PRAGMA|BEGIN)\s", str(node.value))
    ]
    assert found == []


def test_only_one_package_asks_which_system_it_is_on():
    """mypy finds the other half, the names that a system lacks: `make type` runs it for each of the three."""
    source = Path(dura.__file__).parents[1]
    asking = re.compile(
        r"sys\.platform|os\.name\b|import platform|(?:has|get)attr\((?:os|select|signal)\b|/proc/"
    )
    files = [*source.rglob("dura/**/*.py"), *source.rglob("dura_tui/**/*.py")]
    assert {file.parent for file in files if asking.search(file.read_text("utf-8"))} == {
        source / "dura/system"
    }
