"""A module or notebook cell that is executed again replaces what it has declared."""

import importlib
import runpy
import sys
from pathlib import Path
from typing import Any

import pytest

import dura
from dura import Dura, InvalidValue
from dura.testing import Sandbox
from support.processes.waiting import wait_until

PRICE = "@app.task\ndef price() -> int:\n    return {}\n"


class Notebook:
    def __init__(self, app: Dura, name: str = "notebook") -> None:
        self.names: dict[str, Any] = {"__name__": name, "app": app, "dura": dura, "done": []}

    def run(self, cell: str) -> dict[str, Any]:
        exec(cell, self.names)
        return dict(self.names)


def test_cell_replaces_its_task_also_for_the_earlier_object(app: Dura) -> None:
    notebook = Notebook(app)
    old, new = (notebook.run(PRICE.format(each))["price"] for each in (1, 2))
    assert (old.spawn().result(), new.spawn().result()) == (2, 2)
    assert (old(), new()) == (1, 2)


@pytest.mark.parametrize(
    "cell",
    [
        PRICE.format(1) + PRICE.format(2),
        "for n in (1, 2):\n    @app.task\n    def price() -> int:\n        return n",
        "@app.task(name='price')\ndef other() -> None: ...",
        "@app.task(was='price')\ndef other() -> None: ...",
    ],
)
def test_two_functions_with_one_name_are_refused(app: Dura, cell: str) -> None:
    notebook = Notebook(app)
    notebook.run(PRICE.format(0))
    with pytest.raises(InvalidValue, match="two tasks with the name 'price'"):
        notebook.run(cell)


def test_another_module_replaces_nothing(app: Dura) -> None:
    cells = {
        "two tasks": PRICE.format(1),
        "two schedules": "app.schedule('s', 60, app.tasks['price'])",
        "two limits": "app.queue('q', concurrency=len(__name__))",
    }
    for message, cell in cells.items():
        Notebook(app, "one").run(cell)
        with pytest.raises(InvalidValue, match=message):
            Notebook(app, "other").run(cell)


def test_tasks_that_share_keys_can_get_other_numbers(app: Dura) -> None:
    task = "@app.task(limit=dura.Limit('k', {0}), rate=dura.Rate('k', {0}, per=1))\ndef {1}() -> None: ...\n"
    notebook = Notebook(app)
    for count in (1, 2):
        notebook.run(task.format(count, "a") + task.format(count, "b"))
    assert [each.definition.limit for each in app.tasks.values()] == [dura.Limit("k", 2)] * 2
    with pytest.raises(InvalidValue, match="with the same key share one"):
        notebook.run(task.format(3, "a") + task.format(4, "b"))


MODULE = """
import dura
from base import app, done

class Note:
    def __init__(self, text):
        self.text = text
    def spawning(self, spawn):
        done.append((self.text, {0}))

@app.task(queue="q{0}")
def tell(notice: dura.Notice) -> None: ...

@app.task
def where() -> str:
    return __name__

app.on_failure(tell)
app.queue("mail", concurrency={0})
app.schedule("often", {0}, where)
app.hook(Note("outer"))
app.hook(Note("inner"))
"""


@pytest.fixture
def shop(app: Dura, done: list[object], tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Any:
    base = type(sys)("base")
    vars(base).update(app=app, done=done)
    monkeypatch.setitem(sys.modules, "base", base)
    (file := tmp_path / "shop_again.py").write_text(MODULE.format(100))
    monkeypatch.syspath_prepend(tmp_path)
    yield file
    sys.modules.pop("shop_again", None)


def test_reload_replaces_schedules_limits_rules_and_hooks(app: Dura, shop: Path, done: list[object]) -> None:
    module = importlib.import_module("shop_again")
    shop.write_text("\n" + MODULE.format(2000))
    importlib.reload(module).where.spawn()
    assert done == [("outer", 2000), ("inner", 2000)]
    assert app.queue_limits == {"mail": 2000}
    assert app.schedules["often"][0] == dura.Every(2000)
    assert app._notices["failure"]["queue"] == "q2000"


def test_script_that_is_imported_too_keeps_its_own_globals(shop: Path, done: list[object]) -> None:
    script = runpy.run_path(str(shop), run_name="__main__")
    copy = importlib.import_module("shop_again")
    handle = copy.where.spawn()
    assert done == [("outer", 100), ("inner", 100)]
    assert handle.result() == script["where"].spawn().result() == "__main__"


def test_running_workers_use_the_new_task_and_schedule(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    app = Dura(tmp_path / "app.db")
    notebook = Notebook(app)
    cell = PRICE + "@app.task\ndef tick() -> None:\n    done.append(1)\napp.schedule('s', {}, tick)"
    notebook.run(cell.format(1, 86_400 * 300))
    with app.workers(1):
        price = notebook.run(cell.format(2, 1))["price"]
        assert price.spawn().result(timeout=60) == 2
        wait_until(lambda: notebook.names["done"])
        notebook.run(PRICE.format(3).replace("def", "async def"))
        assert "keep the earlier definition of task 'price'" in caplog.text
    app.engine.close()


def test_renamed_task_takes_over_its_former_name(app: Dura, sandbox: Sandbox) -> None:
    notebook = Notebook(app)
    handle = notebook.run(PRICE.format(1))["price"].spawn()
    notebook.run(PRICE.format(2).replace("task", "task(name='cost', was='price')"))
    sandbox.drain()
    assert handle.result() == 2
