"""The functions of a subject, their mutants, and probes that tell which parts of them a test executes.

mutmut makes the mutants. Its own runner knows only which functions a test calls, and nearly every test calls these.
"""

import __future__

import ast
import difflib
import re
from dataclasses import dataclass
from functools import reduce
from hashlib import sha256
from importlib import import_module
from itertools import groupby
from pathlib import Path
from typing import Any

import libcst
from mutmut.mutation.file_mutation import create_mutations

from dura.cli.command import Command

# The modules of each subject. Names after a module choose some of its functions, to leave out what only draws.
SUBJECTS = {
    "actions": [
        *(
            f"dura.actions.{name}"
            for name in (
                "perform",
                "task_request",
                "requeue",
                "cancel",
                "acknowledge",
                "extend_lease",
                "task_actions",
            )
        ),
        *(f"dura.cli.{name}" for name in ("run_action", "open_and_print")),
        "dura.cli.commands.task_actions _run _matching set_result",
        "dura.cli.cleanup_by_filter remove_matching _check_filter _matching _cutoffs _asks",
        "dura.filters.parser",
        "dura.actions.action why_not unfit",
        "dura_tui.actions.registry",
        "dura_tui.actions.bulk",
        "dura_tui.dialogs.actions.confirm options requests show stake _lacks_number can_confirm action_all"
        " _hand_over action_yes carry_out ended",
        "dura_tui.dialogs.actions.bulk_targets take",
        "dura_tui.dialogs.actions.preview follow is_unread_at as_shown on_plan_view_read",
        "dura_tui.main_screen action_mark action_mark_range action_mark_all action_unmark action_act",
        "dura_tui.views.list_view set_filter _change_filter filter_by target matching",
        "dura_tui.views.build_selection",
        "dura_tui.views.view matching_except all_filtered _everything _all_but_excluded marked unmark",
        "dura_tui.widgets.live_table mark_everything follow _excluding _include toggle add_range",
    ],
    "inputs": [
        *(f"dura.actions.{name}" for name in ("event_actions", "spawn_actions", "queue_and_state_actions")),
        "dura.cli.commands.events_and_messages emit answer _answer_matching _answer_to send _message _topic",
        "dura.cli.commands.spawn spawn rerun _has_params _options",
        "dura.cli.commands.queues_and_state set_state delete_state _key",
        "dura_tui.dialogs.actions.answer take_task options request answer",
        "dura_tui.dialogs.actions.emit unfit fill_in options request action_force _emits _kind",
        "dura_tui.dialogs.actions.special_cases take_task options request",
        "dura_tui.dialogs.actions.spawn options request",
        "dura_tui.dialogs.actions.state fill_in options request ended",
    ],
    "fate": [
        *(
            f"dura.app.execution.{name}"
            for name in ("execution", "failures.to_settlement", "failures.undo_steps")
        ),
        *(
            f"dura.store.{name}"
            for name in (
                "steps.irreversible_steps",
                "undo.undo_question",
                "claims.settle",
                "scheduling.concurrency_limits",
            )
        ),
    ],
}
COMMAND_DECORATOR = re.compile(r"^@command\(.*?(?=^def )", re.MULTILINE | re.DOTALL)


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
        live = reduce(getattr, self._path, self.module)
        live = live.run if isinstance(live, Command) else getattr(live, "__func__", live)
        node.decorator_list = []
        for name in self._path[:-1]:  # A method can call `super()` only if it is compiled in a class.
            # Code and its replacement need the same free variables, even if a mutant has removed that call.
            node.body += ast.parse("if False: __class__").body * bool(live.__closure__)
            method, node = node, ast.parse(f"class {name}: pass").body[0]
            node.body = [method]
        tree = ast.fix_missing_locations(ast.Module([node], []))
        exec(compile(tree, self.module.__file__, "exec", flags), vars(self.module), made)
        new = reduce(getattr, self._path[1:], made[node.name])
        for name in ("__code__", "__defaults__", "__kwdefaults__"):
            setattr(live, name, getattr(new, name))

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


def all_mutants(subject):
    """Yield the mutants of a subject. mutmut leaves out annotations, triple-quoted strings and most decorated functions."""
    for name, *chosen in map(str.split, SUBJECTS[subject]):
        module = import_module(name)
        source = Path(module.__file__).read_text("utf-8")
        # With blank lines in place of its decorator, a command is mutated too.
        source = COMMAND_DECORATOR.sub(lambda found: "\n" * found[0].count("\n"), source)
        owners = {
            line: function
            for function in _functions(module, ast.parse(source))
            if not chosen or function.node.name in chosen
            for line in range(function.node.lineno, function.node.end_lineno + 1)
        }
        if missing := set(chosen) - {function.node.name for function in owners.values()}:
            raise LookupError(f"{name} lacks these functions, so correct SUBJECTS: {sorted(missing)}")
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
