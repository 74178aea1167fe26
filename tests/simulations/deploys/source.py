"""Writes a program as a Python module.

Each call is inside `with at(NODE, *ROUNDS) as call`, which tells the world where the task is, whatever the call is named.
"""

from dataclasses import dataclass, replace
from textwrap import indent
from typing import Final, NamedTuple

from simulations.deploys.program import STEPS, Block, Node, Program


class Type(NamedTuple):
    annotation: str
    made: str
    """An expression that makes a value of a number."""
    read: str
    """An expression that gets the number back."""
    key: str = ""
    """What is taken from an untyped value at once."""


TYPES: Final = {
    "int": Type("int", "{}", "{}"),
    "str": Type("str", '"x" * {}', "len({})"),
    "Receipt": Type("Receipt", "Receipt({})", "{}.total"),
    "NotedReceipt": Type("NotedReceipt", "NotedReceipt({})", "{}.total"),
    "Invoice": Type("Invoice", 'Invoice({}, "EUR")', "{}.total"),
    "dict": Type("dict", "dict(total={})", "{}", '["total"]'),
    "other dict": Type("dict", "dict(amount={})", "{}", '["amount"]'),
}

_IMPORTS: Final = """\
import asyncio

from simulations.deploys.world import Invoice, NotedReceipt, Receipt, first_of, number_of
from dura import AsyncContext, Context, Step, StepFailed
"""


class MissingValueError(Exception):
    """A statement needs a value that no earlier statement has."""


def source_of(program: Program) -> str:
    """A module that expects the globals `app` and `world`."""
    writer = _Writer(program)
    body = writer.block(program.body, _Scope())
    function = "async def main(ctx: AsyncContext" if program.is_async else "def main(ctx: Context"
    parameters = ", ".join(filter(None, ["who: str", "patience: int", program.parameters]))
    main = _suite(f"{function}, {parameters}) -> None", f"at = world.begin(who)\n{body}")
    return "\n\n".join([_IMPORTS, *writer.definitions, f"{_decorator(program.name, program.was)}\n{main}\n"])


@dataclass(frozen=True)
class _Scope:
    context: str = "ctx"
    rounds: tuple[str, ...] = ()
    """The variables of the loops around a statement."""
    unscoped: tuple[str, ...] = ()
    """Those that the names of calls need, since no scope has them."""
    defined: frozenset[int] = frozenset()

    def name(self, name: str) -> str:
        return _text(name, *self.unscoped)

    def place(self, node: Node) -> str:
        return ", ".join([str(node.id), *self.rounds])


class _Writer:
    def __init__(self, program: Program) -> None:
        self.definitions: list[str] = []
        self._program = program
        self._await, self._async = ("await ", "async ") if program.is_async else ("", "")

    def block(self, block: Block, scope: _Scope) -> str:
        lines = []
        for node in block:
            if node.is_removed:
                continue
            if node.needs is not None and node.needs not in scope.defined:
                raise MissingValueError
            lines.append(self._compound(node, scope) if node.blocks else self._simple(node, scope))
            scope = replace(scope, defined=scope.defined | {node.id})
        return "\n".join(lines) or "pass"

    def _compound(self, node: Node, scope: _Scope) -> str:
        ctx, name, place, first = scope.context, scope.name(node.name), scope.place(node), node.blocks[0]
        match node.kind:
            case "if":
                then = _suite(f"if {self._number(node.needs)} % 2", self.block(first, scope))
                return f"{then}\n{_suite('else', self.block(node.blocks[1], scope))}"
            case "loop" | "scoped loop":
                turn = f"r{node.id}"
                inner = replace(scope, rounds=(*scope.rounds, turn), unscoped=(*scope.unscoped, turn))
                rounds = "2" if node.needs is None else f"1 + {self._number(node.needs)} % 3"
                body = self.block(first, inner) if node.kind == "loop" else self._scoped(node, inner)
                return _suite(f"for {turn} in range({rounds})", body)
            case "scope":
                return self._scoped(node, scope)
            case "patched":
                asks = f"await {ctx}.apatched" if self._await and node.id % 2 else f"{ctx}.patched"
                return _suite(f"if at.patched({asks}({name}), {place})", self.block(first, scope))
            case "on_exit":
                self._define(node, "call.undo()")
                header = f"{self._async}with {ctx}.on_exit({name}, do{node.id}, at.owes({place}))"
                return _suite(header, self.block(first, scope))
            case "fallback":
                self._define(node, "call.decline()")
                call = f"with at({place}) as call: {self._await}{ctx}.step({name}, do{node.id}, call)"
                return f"{_suite('try', call)}\n{_suite('except StepFailed', self.block(first, scope))}"
            case "timeout":
                limited = _suite("async with asyncio.timeout(patience)", self.block(first, scope))
                return f"{_suite('try', limited)}\nexcept TimeoutError:\n    pass"
        branches = {f"branch{node.id}_{index}()": each for index, each in enumerate(node.blocks)}
        lines = [_suite(f"async def {call}", self.block(each, scope)) for call, each in branches.items()]
        together = "asyncio.gather" if node.kind == "gather" else "first_of"
        return "\n".join([*lines, f"v{node.id} = await {together}({', '.join(branches)})"])

    def _scoped(self, node: Node, scope: _Scope) -> str:
        body = self.block(node.blocks[0], replace(scope, context=f"ctx{node.id}", unscoped=()))
        return f"ctx{node.id} = {scope.context}.scope({scope.name(node.name)})\n{body}"

    def _simple(self, node: Node, scope: _Scope) -> str:
        if node.kind == "on_failure":
            self._define(node, "call.undo()")
            arguments = f"{scope.name(node.name)}, do{node.id}, at.owes({scope.place(node)})"
            return f"{self._await}{scope.context}.on_failure({arguments})"
        call = ("" if node.kind == "emit" else self._await) + self._call(node, scope)
        if node.type and (key := TYPES[node.type].key):
            call = f"({call}){key}"
        return f"with at({scope.place(node)}) as call: v{node.id} = {call}"

    def _call(self, node: Node, scope: _Scope) -> str:
        ctx, name, kind = scope.context, scope.name(node.name), TYPES[node.type or "int"]
        timeout = f", timeout=patience, default={kind.made.format(0)}" if node.has_timeout else ""
        if node.kind in STEPS:
            self._define(node, kind.made.format(f"call.act(failures={2 if node.kind == 'flaky' else 0})"))
            step = name if node.was is None else f"Step({name}, was={scope.name(node.was)})"
            step = f"Step({name}, new=True)" if node.is_new and node.was is None else step
            passed = f", v{node.passes}" if node.passes in scope.defined else ""
            method = "transaction" if node.kind == "transaction" else "step"
            return f"{ctx}.{method}({step}, do{node.id}, call{passed})"
        match node.kind:
            case "last straw":
                self._define(node, "call.decline_if_doomed()")
                return f"{ctx}.step({name}, do{node.id}, call)"
            case "poll":
                self._define(node, f"{kind.made.format(1)} if call.is_ready() else None")
                return f"{ctx}.poll({name}, do{node.id}, call, every=patience)"
            case "sleep":
                return f"{ctx}.sleep({name}, patience)"
            case "event":
                return f"{ctx}.wait_for_event({_text(node.name, 'call')}, {kind.annotation}{timeout})"
            case "message":
                return f'{ctx}.receive({name}, {kind.annotation}, topic="topic{node.id}"{timeout})'
            case "question":
                return f'{ctx}.ask({name}, "{node.wording}", {kind.annotation}, details=str(call))'
            case "emit":
                return f"app.emit({_text(node.name, 'call')})"
            case "spawn":
                child = self._child(node, node.name, node.was)
                return f"{ctx}.spawn({child}, str(call))"
            case "result":
                return f"v{node.needs}.{'aresult' if self._await else 'result'}()"
        child = self._child(node, f"child{node.id}", None)
        return f'{ctx}.map({name}, {child}, [f"{{call}} {{item}}" for item in "ab"])'

    def _number(self, number: int | None) -> str:
        node, value = self._program.nodes[number], f"v{number}"
        if node.kind == "result":
            node = self._program.nodes[node.needs]
        return TYPES[node.type].read.format(f"{value}[0]" if node.kind == "map" else value)

    def _define(self, node: Node, value: str) -> None:
        """The function of a step. Every other one of an async program is async."""
        is_async = self._program.is_async and node.id % 2 and node.kind != "transaction"
        parameters = "tx, call, *passed" if node.kind == "transaction" else "call, *passed"
        returns = TYPES[node.type].annotation if node.type else "None"
        if node.kind == "poll":
            returns += " | None"
        header = f"{'async ' if is_async else ''}def do{node.id}({parameters}) -> {returns}"
        self.definitions.append(_suite(header, f"return {value}"))

    def _child(self, node: Node, name: str, was: str | None) -> str:
        """A task with one effect. Its delay lets its parent wait."""
        kind = TYPES[node.type]
        body = f"world.act_as_child(key)\nreturn {kind.made.format('number_of(key)')}"
        function = _suite(f"def child{node.id}(key: str) -> {kind.annotation}", body)
        self.definitions.append(f"{_decorator(name, was)}\n{function}")
        return f"child{node.id}.options(queue=who, delay=patience)"


def _decorator(name: str, was: str | None) -> str:
    return f'@app.task(name="{name}")' if was is None else f'@app.task(name="{name}", was="{was}")'


def _text(name: str, *variables: str) -> str:
    """The source of a name that is followed by the values of variables."""
    return ("f" if variables else "") + '"' + " ".join([name, *(f"{{{each}}}" for each in variables)]) + '"'


def _suite(header: str, body: str) -> str:
    return f"{header}:\n{indent(body, '    ')}"
