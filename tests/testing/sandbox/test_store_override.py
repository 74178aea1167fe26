"""A sandbox reaches applications through a provider, and replaces nothing in dura."""

import inspect
import sys
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from pathlib import Path
from typing import Any, get_type_hints

import pytest

from dura import Dura, DurableEngine, Spawning
from dura.testing import Sandbox, UnsafeDeploy, check_deploy


def attributes_of_dura() -> dict[tuple[str, str], object]:
    modules = [module for name, module in list(sys.modules.items()) if name.partition(".")[0] == "dura"]
    owners: dict[str, object] = {module.__name__: module for module in modules}
    for module in modules:
        for name, value in list(vars(module).items()):
            if issubclass(type(value), type) and value.__module__ == module.__name__:
                owners[f"{module.__name__}:{name}"] = value
    return {(where, name): value for where, owner in owners.items() for name, value in vars(owner).items()}


@pytest.mark.parametrize("immediate", [False, True])
def test_entering_a_sandbox_changes_no_class_or_module_of_dura(immediate: bool) -> None:
    before = attributes_of_dura()
    with Sandbox(immediate=immediate):
        inside = attributes_of_dura()
    assert ("dura.app.application:Dura", "engine") in before
    assert inside.keys() == before.keys()
    assert [key for key in before if inside[key] is not before[key]] == []


def test_each_of_two_nested_sandboxes_has_its_own_store_on_all_threads(tmp_path: Path) -> None:
    class Shop(Dura):
        pass

    app = Shop(tmp_path / "shop.db")
    job = app.task(name="job")(lambda: None)
    with Sandbox(immediate=True), ThreadPoolExecutor(1) as pool:
        outer = app.engine
        with Sandbox():
            assert pool.submit(lambda: app.engine).result() is app.engine is not outer
            assert job.spawn().status() == "pending"
        assert app.engine is outer
        assert job.spawn().status() == "completed"
    assert list(tmp_path.iterdir()) == []


def test_an_engine_that_is_given_in_a_sandbox_is_used_until_its_end(tmp_path: Path) -> None:
    app = Dura(tmp_path / "own.db")
    with closing(app.engine) as own, closing(DurableEngine(tmp_path / "given.db")) as given:
        with Sandbox():
            temporary = app.engine
            app.use(given)
            assert app.engine is given
            app.use(None)
            assert app.engine is temporary is not own
        assert app.engine is own


def test_in_immediate_mode_a_task_runs_after_the_hooks_of_its_spawn(tmp_path: Path) -> None:
    app, seen = Dura(tmp_path / "shop.db"), []

    class Announcing:
        def spawning(self, spawn: Spawning) -> Iterator[None]:
            yield
            app.emit("spawned")
            seen.append("hook")

    app.hook(Announcing())
    job = app.task(name="job")(lambda: seen.append("task"))
    with Sandbox(immediate=True):
        job.spawn()
    assert seen == ["hook", "task"]


@pytest.mark.parametrize("cls", [Sandbox, UnsafeDeploy])
def test_the_public_classes_belong_to_the_package(cls: Any) -> None:
    assert cls.__module__.startswith("dura.testing")
    assert inspect.getsource(cls).startswith(f"class {cls.__name__}")
    assert get_type_hints(cls.__init__)
    assert get_type_hints(check_deploy)
