"""Compares the calls of dura in a piece of code with their signatures, without running the code."""

import ast
import inspect
from collections.abc import Iterator

import pytest

import dura
import dura.records
from docs.support.pages import Block
from dura.monitor import Monitor
from dura.testing import Sandbox

OBJECTS = {
    "app": dura.Dura, "ctx": dura.Context, "engine": dura.DurableEngine, "monitor": Monitor, "dura_sandbox": Sandbox,
}  # fmt: skip
"""What the names in the documentation stand for."""


def check_calls(block: Block) -> None:
    for call, target in known_calls(ast.parse(block.text)):
        arguments: list[object] = [*call.args]
        if inspect.isfunction(target) and "self" in inspect.signature(target).parameters:
            arguments.insert(0, None)
        if any(isinstance(argument, ast.Starred) for argument in call.args):
            continue
        named = {keyword.arg: keyword.value for keyword in call.keywords if keyword.arg is not None}
        assert callable(target)
        try:
            inspect.signature(target).bind(*arguments, **named)
        except TypeError as error:
            pytest.fail(f"{block.name}: {ast.unparse(call)}: {error}")


def known_calls(tree: ast.AST) -> Iterator[tuple[ast.Call, object]]:
    """Calls of known functions, each with its function."""
    for call in ast.walk(tree):
        if not isinstance(call, ast.Call):
            continue
        match call.func:
            case ast.Attribute(value=ast.Name(id=name), attr=attribute) if name in OBJECTS:
                yield call, getattr(OBJECTS[name], attribute)
            case ast.Attribute(value=ast.Attribute(value=ast.Name(id="app"), attr="engine"), attr=attribute):
                yield call, getattr(dura.DurableEngine, attribute)
            case ast.Attribute(attr="options"):
                yield call, dura.Task.options
            case ast.Name(id="GiveUp"):
                pass  # It has the signature of Exception, which is written in C.
            case ast.Name(id=name) if name in dura.__all__ or name in ("Want", "TaskQuery"):
                yield call, getattr(dura, name, None) or getattr(dura.records, name)
            case _:
                pass
