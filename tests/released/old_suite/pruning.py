"""Removes from a release's tests everything that needs a private name of dura, or names another host.

The unit is a statement at the top of a module: a test, a fixture, a helper, a constant, or one imported name. A
statement that uses a removed one is removed too, in whichever module it is. So a helper module keeps its public half.
"""

from __future__ import annotations

import ast
import re
from collections.abc import Iterator
from dataclasses import dataclass, field
from pathlib import Path

PRIVATE = "needs a private name"
ADDRESS = "names another host or the system's socket"

# An address that the release refused may be tried today. So this errs on the side of removing.
_ADDRESS = re.compile(
    r"\w(?<!sqlite)(?<!file)://|sqlite://[^/]|postgres(ql)?[:+]|\b(host|hostaddr|service)\s*=|\bdbname\b|\blocalhost\b"
    r"|\bPG(HOST|PORT|SERVICE|DATABASE)|/run/|\.s\.PGSQL|backends\.postgresql|\b(?!127\.0\.0\.1\b)\d+\.\d+\.\d+\.\d+\b",
    re.IGNORECASE,
)
_IMPORT_IN_TEXT = re.compile(r"from (dura[\w.]*) import (\w+(?:, \w+)*)")


@dataclass
class _Statement:
    file: Path
    node: ast.stmt
    defines: set[str] = field(default_factory=set)
    uses: set[tuple[Path, str]] = field(default_factory=set)
    """Names in modules. `*` stands for the whole module."""
    reason: str | None = None
    """Why it is removed."""


def prune(tests: Path, public: set[str]) -> dict[str, str | None]:
    """Rewrite the modules in a folder. `public` has names such as `dura:Dura`.

    Returns each test function as `file::name`, with the reason why it was removed, or None if it was kept.
    """
    files = sorted(tests.rglob("*.py"))
    statements = {file: list(_read(file, tests, public)) for file in files}
    everything = [each for listed in statements.values() for each in listed]
    _spread(everything)
    for file, listed in statements.items():
        _rewrite(file, listed)
    return {
        f"{each.file.relative_to(tests.parent)}::{each.node.name}": each.reason
        for each in everything
        if _is_test(each.node) and each.file.match("test_*.py")
    }


def fingerprints(source: str) -> dict[str, str]:
    """For each test of a module, its code and that of the module's fixtures, helpers and constants that it uses."""
    body = [node for node in ast.parse(source).body if not isinstance(node, ast.Import | ast.ImportFrom)]
    defined = {node: _defined(node) for node in body}
    used = {node: set(re.findall(r"\w+", ast.unparse(node))) for node in body}
    found = {}
    for test in filter(_is_test, body):
        needed, added = [], [test]
        while added:
            needed += added
            names = {"autouse"}.union(*(used[node] for node in added))
            added = [node for node in body if node not in needed and defined[node] & names]
        found[test.name] = "\n".join(map(ast.unparse, needed))
    return found


def _read(file: Path, tests: Path, public: set[str]) -> Iterator[_Statement]:
    scopes = [file, *(folder / "conftest.py" for folder in file.parents if folder.is_relative_to(tests))]
    for node in _with_single_imports(ast.parse(file.read_text("utf-8")).body):
        statement = _Statement(file, node, _defined(node))
        if not (isinstance(node, ast.If) and ast.unparse(node.test) == "TYPE_CHECKING"):
            for part in ast.walk(node):
                statement.uses.update(_used(part, scopes, tests))
                if _is_text(part) and _ADDRESS.search(str(part.value)):
                    statement.reason = ADDRESS
                elif _is_private(part, public):
                    statement.reason = statement.reason or PRIVATE
        if _is_test(node):
            statement.uses.update((scope, "autouse") for scope in scopes)
        yield statement


def _with_single_imports(body: list[ast.stmt]) -> Iterator[ast.stmt]:
    for node in body:
        if isinstance(node, ast.ImportFrom):
            for name in node.names:
                yield ast.copy_location(ast.ImportFrom(node.module, [name], node.level), node)
        else:
            yield node


def _defined(node: ast.stmt) -> set[str]:
    """The names that a statement binds, and `autouse` if it applies to every test of its module."""
    if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef | ast.ClassDef):
        is_autouse = any("autouse=True" in ast.unparse(each) for each in node.decorator_list)
        return {node.name, "autouse"} if is_autouse else {node.name}
    if isinstance(node, ast.Import | ast.ImportFrom):
        return {each.asname or each.name for each in node.names}
    stored = [
        each for each in ast.walk(node) if isinstance(each, ast.Name) and isinstance(each.ctx, ast.Store)
    ]
    return {"autouse" if each.id == "pytestmark" else each.id for each in stored}


def _used(node: ast.AST, scopes: list[Path], tests: Path) -> Iterator[tuple[Path, str]]:
    file = scopes[0]
    if isinstance(node, ast.Name):
        yield file, node.id
    elif isinstance(node, ast.arg):  # It may be a fixture.
        yield from ((scope, node.arg) for scope in scopes)
    elif isinstance(node, ast.Call) and ast.unparse(node.func).endswith(("usefixtures", "getfixturevalue")):
        yield from ((scope, each.value) for scope in scopes for each in node.args if _is_text(each))
    elif isinstance(node, ast.ImportFrom):
        module = tests.joinpath(*(node.module or "").split("."))
        for each in node.names:
            yield from ((module.with_suffix(".py"), each.name), (module / f"{each.name}.py", "*"))
    elif isinstance(node, ast.Import):
        yield from ((tests / f"{each.name.replace('.', '/')}.py", "*") for each in node.names)
    elif _is_text(node) and re.fullmatch(r"\w+([./]\w+)+", str(node.value)):  # It may be a program to start.
        program = f"{node.value.removesuffix('.py').replace('.', '/')}.py"
        yield from ((folder / program, "*") for folder in (file.parent, tests))


def _is_private(node: ast.AST, public: set[str]) -> bool:
    if isinstance(node, ast.ImportFrom):
        imported = [f"{node.module}:{each.name}" for each in node.names]
        return any(name.startswith("dura") and name not in public for name in imported)
    if isinstance(node, ast.Import):
        modules = {name.partition(":")[0] for name in public}
        return any(each.name.startswith("dura") and each.name not in modules for each in node.names)
    if isinstance(node, ast.Attribute):
        return _is_private_member(node.attr) and ast.unparse(node.value) not in (
            "self",
            "super()",
            "os",
            "sys",
        )
    if isinstance(node, ast.Call) and ast.unparse(node.func).endswith(("attr", "patch", "patch.object")):
        targets = [str(each.value) for each in node.args[:2] if _is_text(each)]
        return any(each.startswith(("dura.", "dura_tui.")) or _is_private_member(each) for each in targets)
    if _is_text(node):  # It may be a program.
        found = _IMPORT_IN_TEXT.findall(str(node.value))
        return any(f"{module}:{name}" not in public for module, names in found for name in names.split(", "))
    return False


def _is_private_member(name: str) -> bool:
    """`engine.database` leads to the store's internals."""
    return name == "database" or (name.startswith("_") and not name.endswith("__"))


def _is_text(node: ast.AST) -> bool:
    return isinstance(node, ast.Constant) and isinstance(node.value, str | bytes)


def _is_test(node: ast.stmt) -> bool:
    is_definition = isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef | ast.ClassDef)
    return is_definition and node.name.startswith(("test_", "Test"))


def _spread(statements: list[_Statement]) -> None:
    """Give a reason to each statement that uses a removed one."""
    for reason in (ADDRESS, PRIVATE):
        removed = [each for each in statements if each.reason == reason]
        while removed:
            gone = {(each.file, name) for each in removed for name in (*each.defines, "*")}
            removed = [each for each in statements if each.reason is None and each.uses & gone]
            for each in removed:
                each.reason = reason


def _rewrite(file: Path, statements: list[_Statement]) -> None:
    """Keep the numbers of the lines, so that a failure can be found in git."""
    lines = file.read_text("utf-8").split("\n")
    for each in statements:
        if each.reason:
            first = min(part.lineno for part in (each.node, *getattr(each.node, "decorator_list", ())))
            lines[first - 1 : each.node.end_lineno] = [""] * (each.node.end_lineno - first + 1)
            # The other names of the same import.
            kept = [other.node for other in statements if other.node.lineno == first and not other.reason]
            lines[first - 1] = "; ".join(map(ast.unparse, kept))
    file.write_text("\n".join(lines), "utf-8")
