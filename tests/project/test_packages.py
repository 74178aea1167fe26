"""An `__init__.py` is short, and the classes that it exports keep their released module."""

from __future__ import annotations

import ast
import inspect
import pickle
from pathlib import Path
from typing import get_type_hints

import pytest

import dura
from dura import Cron, Every
from dura.timing import Missed

SOURCE = Path(dura.__file__).parents[1]


def test_no_init_file_has_more_than_200_lines() -> None:
    files = [*SOURCE.glob("dura/**/__init__.py"), *SOURCE.glob("dura_tui/**/__init__.py")]
    assert [file for file in files if len(file.read_bytes().splitlines()) > 200] == []


@pytest.mark.parametrize("package", ["filters", "forms", "timing"])
def test_an_init_file_defines_no_function_or_class(package: str) -> None:
    tree = ast.parse((SOURCE / "dura" / package / "__init__.py").read_bytes())
    kinds = ast.FunctionDef | ast.AsyncFunctionDef | ast.ClassDef
    assert [node.name for node in ast.walk(tree) if isinstance(node, kinds)] == []


@pytest.mark.parametrize("timing", [Cron("0 2 * * *"), Every("1h")], ids=["Cron", "Every"])
def test_a_timing_keeps_its_module_its_source_and_its_hints(timing: Cron | Every) -> None:
    kind = type(timing)
    assert kind.__module__ == "dura.timing"
    assert pickle.loads(pickle.dumps(timing)) == timing
    assert f"class {kind.__name__}:" in inspect.getsource(kind)
    assert get_type_hints(kind)["missed"] == get_type_hints(kind.__init__)["missed"] == Missed
