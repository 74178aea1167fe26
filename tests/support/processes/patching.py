"""Replaces one of dura's functions in every module that has imported it."""

import sys
from collections.abc import Callable
from typing import Any

import dura.app.async_handler  # noqa: F401 - it loads the modules of both drivers


def replace_function(
    function: Callable[..., Any], other: Callable[..., Any], put: Callable[[Any, str, Any], object] = setattr
) -> None:
    """`put` is `monkeypatch.setattr` in a test."""
    modules = [module for name, module in list(sys.modules.items()) if name.startswith("dura.")]
    users = [module for module in modules if vars(module).get(function.__name__) is function]
    assert users, f"no module has {function.__name__}"
    for module in users:
        put(module, function.__name__, other)
