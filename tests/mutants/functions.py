"""The functions that decide a task's fate, their mutants, and probes that tell which parts of them a test executes.

mutmut makes the mutants. Its own runner knows only which functions a test calls, and nearly every test calls these.
"""

import __future__

import ast
import difflib
from dataclasses import dataclass
from functools import reduce
from hashlib import sha256
from importlib import import_module
from itertools import groupby
from pathlib import Path
from typing import Any

import libcst
from mutmut.mutation.file_mutation import create_mutations

MODULES = [
    *(f"dura.app.running.{name}" for name in ("ends", "run_end", "undoing", "no_return")),
    *(f"dura.store.lifecycle.{name}" for name in ("irreversible", "undo_question", "transitions", "limits")),
]


def digest(text):
    return sha256(text.encode()).hexdigest()[:8]


class Function:
    """A function or method, whose code can be replaced in this process."""

    def __init__(self, module, path, node):
        self.name = ".".join([module.__name__.rpartition(".")[2], *path])
        self.module, self.node = module, node
        self._path = path
        if ast.get_docstring(node) and node.body[1:]:
            del node.body[0]
        version = digest(ast.unparse(node))
        self.probes = {part: f"{self.name} {version} {n}" for n, part in enumerate(_parts(node))}

    def replace(self, node):
        made, flags = {}, __future__.annotations.compiler_flag
        node.decorator_list = []
        tree = ast.fix_missing_locations(ast.Module([node], []))
        exec(compile(tree, self.module.__file__, "exec", flags), vars(self.module), made)
        live = reduce(getattr, self._path, self.module)
        for name in ("__code__", "__defaults__", "__kwdefaults__"):
            setattr(getattr(live, "__func__", live), name, getattr(made[node.name], name))

    def watch(self, reached):
        """From now on, add to this set the probes that are passed. That costs far less than tracing."""
        self.module._reach = reached.add
        self.replace(_Probing(self.probes).visit(self.node))

    def probe_at(self, span):
        """Return the probe of the innermost part around a place, or the first probe if the place is in the signature."""
        around = [
            probe
            for part, probe in self.probes.items()
            if (part.lineno, part.col_offset) <= (span.start_line, span.start_column)
            and (part.end_lineno, part.end_col_offset) >= (span.end_line, span.end_column)
        ]
        return around[-1] if around else self.probes[self.node.body[0]]


@dataclass(frozen=True, kw_only=True)
class Mutant:
    name: str
    function: Function
    mutation: Any

    def apply(self):
        node = ast.parse(self._sources()[1]).body[0]
        self.function.replace(ast.increment_lineno(node, self.function.node.lineno - node.lineno))

    def diff(self):
        lines = list(difflib.unified_diff(*map(str.splitlines, self._sources()), n=1))[3:]
        file = Path(self.function.module.__file__).relative_to(Path.cwd())
        return "\n".join([f"{file}:{self.mutation.source_span.start_line}", *lines])

    def _sources(self):
        before = self.mutation.contained_by_top_level_function
        after = before.deep_replace(self.mutation.original_node, self.mutation.mutated_node)
        return [libcst.Module([each]).code for each in (before, after)]


def all_mutants():
    """Yield the mutants of `MODULES`. mutmut leaves out annotations, triple-quoted strings and most decorated functions."""
    for module in map(import_module, MODULES):
        source = Path(module.__file__).read_text("utf-8")
        owners = {
            line: function
            for function in _functions(module, ast.parse(source))
            for line in range(function.node.lineno, function.node.end_lineno + 1)
        }
        mutations = create_mutations(module.__file__, source)[1]
        for function, group in groupby(
            mutations, lambda each, of=owners: of.get(each.source_span.start_line)
        ):
            for number, mutation in enumerate(group if function else (), 1):
                yield Mutant(name=f"{function.name}:{number}", function=function, mutation=mutation)


def _functions(module, parent, path=()):
    for node in parent.body:
        if isinstance(node, ast.ClassDef):
            yield from _functions(module, node, (*path, node.name))
        elif isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef):
            yield Function(module, (*path, node.name), node)


def _parts(function):
    """Yield the statements, and the expressions that a condition may skip, the outer ones first."""
    for node in ast.walk(function):
        if isinstance(node, ast.BoolOp):
            yield from node.values[1:]
        elif isinstance(node, ast.IfExp):
            yield from (node.body, node.orelse)
        elif isinstance(node, ast.stmt) and node is not function:
            yield node


class _Probing(ast.NodeTransformer):
    def __init__(self, probes):
        self._probes = probes

    def visit(self, node):
        self.generic_visit(node)
        if node not in self._probes:
            return node
        call = ast.Call(ast.Name("_reach", ast.Load()), [ast.Constant(self._probes[node])], [])
        return [ast.Expr(call), node] if isinstance(node, ast.stmt) else ast.BoolOp(ast.Or(), [call, node])
