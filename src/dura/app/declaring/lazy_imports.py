"""Keeps names imported lazily (Python 3.15) out of code checksums, like imports inside a function.

The first use of a lazily imported name replaces its proxy with the real object. Following such names would
therefore make a checksum depend on what the process has done so far. After that first use, only the module's
source shows that the import was lazy, so this module parses the source.
"""

from __future__ import annotations

import ast
import sys
from collections.abc import Iterable, Iterator, Mapping
from contextlib import suppress
from functools import lru_cache
from importlib.util import resolve_name
from typing import Any

from dura.errors import raised_by_dura


def eager_values(namespace: Mapping[str, Any], names: Iterable[str]) -> list[Any]:
    """Return the values of these names in a module's namespace, without those that it imports lazily."""
    file, lazy = namespace.get("__file__"), frozenset[str]()
    if sys.version_info >= (3, 15) and type(file) is str and file.endswith(".py"):
        listed = namespace.get("__lazy_modules__", ())
        is_list = type(listed) in (list, tuple, set, frozenset)  # Other containers may match any name.
        modules = frozenset(listed) if is_list and not are_all_lazy() else None
        lazy = _lazy_names(file, getattr(namespace.get("__spec__"), "parent", None), modules)
    return [namespace.get(name) for name in names if name not in lazy]


def are_all_lazy() -> bool:
    """Whether ordinary imports are lazy too, as with `-X lazy_imports=all`."""
    return getattr(sys, "get_lazy_imports", lambda: "")() == "all"


@lru_cache(maxsize=4096)
def _lazy_names(file: str, package: str | None, modules: frozenset[str] | None) -> frozenset[str]:
    """Return the global names that a source file imports lazily.

    `modules` lists the modules that are imported lazily even without the `lazy` keyword; None means all.
    """
    try:
        with open(file, "rb") as opened:
            source = opened.read()
        if modules is not None and b"lazy" not in source:
            return frozenset()
        tree = ast.parse(source, file)
    except raised_by_dura(OSError, SyntaxError, ValueError):
        return frozenset()
    return frozenset(
        name
        for name, module, has_keyword in _imports(tree, package)
        if has_keyword or modules is None or module in modules
    )


def _imports(node: ast.AST, package: str | None) -> Iterator[tuple[str, str, bool]]:
    """Yield each global that an import binds, the imported module, and whether the statement says `lazy`."""
    has_keyword = bool(getattr(node, "is_lazy", False))
    if isinstance(node, ast.Import):
        for each in node.names:
            yield each.asname or each.name.partition(".")[0], each.name, has_keyword
    elif isinstance(node, ast.ImportFrom):
        module = "." * node.level + (node.module or "")
        with suppress(ImportError):  # A script has no package to resolve against.
            module = resolve_name(module, package)
        for each in node.names:
            yield each.asname or each.name, module, has_keyword
    elif not isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef | ast.ClassDef | ast.expr):
        for child in ast.iter_child_nodes(node):
            yield from _imports(child, package)
