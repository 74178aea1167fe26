"""What a developer does to a program between two deploys."""

from collections.abc import Callable, Iterator
from contextlib import suppress
from dataclasses import replace
from typing import Any, Final

from simulations.deploys.generator import Generator, has_value
from simulations.deploys.program import LOOPS, STEPS, WAITS, Block, Node, Program
from simulations.deploys.source import MissingValueError, source_of

SAFE: Final = {"nothing": 1, "append": 2, "remove a step": 4, "rename with was": 3, "insert under patched": 7}
"""The edits that are documented as safe, and their weights."""
RISKY: Final = {
    "rename a step": 3, "rename": 4, "rename the task": 1, "insert": 3, "insert into a loop": 3, "remove": 3, "remove an undo step": 3, "reorder": 3,
    "retype": 5, "change the parameters": 1, "change a question": 1,
}  # fmt: skip

_OTHER_TYPES: Final = {
    "int": ("str", "Receipt"),
    "str": ("int", "Receipt"),
    "Receipt": ("NotedReceipt", "Invoice", "int"),
    "dict": ("other dict",),
}
_PARAMETERS: Final = ("", "note: str", "note: int, rush: bool", "note: int, rush: bool = False")
_NAMELESS: Final = ("if", "loop", "gather", "race", "timeout", "result", "emit", "patched")


class _NoTargetError(Exception):
    """The program has nothing to which the edit applies."""


class Editor:
    """Edits one program again and again. It changes no node twice, since a second `was=` would drop the first."""

    def __init__(self, generator: Generator, program: Program) -> None:
        self.program = program
        self._generator, self._random = generator, generator.random
        self._changed: set[int] = set()

    def edit(self, weights: dict[str, int]) -> str:
        """Make one of these edits, and return its kind."""
        while True:
            [kind] = self._random.choices(list(weights), list(weights.values()))
            with suppress(_NoTargetError, MissingValueError):
                source_of(edited := getattr(self, "_" + kind.replace(" ", "_"))())
                self.program = edited
                return kind

    def _nothing(self) -> Program:
        return self.program

    def _append(self) -> Program:
        body = self.program.body
        step = self._generator.step([node.id for node in body if has_value(node)])
        return replace(self.program, body=(*body, step))

    def _remove_a_step(self) -> Program:
        return self._change(self._pick(lambda node: node.kind in STEPS), is_removed=True)

    def _remove(self) -> Program:
        node = self._pick(lambda node: node.kind not in STEPS and not self._is_raced(node))
        return self._change(node, is_removed=True)

    def _remove_an_undo_step(self) -> Program:
        return self._change(self._pick(lambda node: node.kind == "on_failure"), is_removed=True)

    def _rename_with_was(self) -> Program:
        if self._random.random() < 0.15:
            return replace(self._rename_the_task(), was=self.program.name)
        node = self._pick(lambda node: node.kind in (*STEPS, "spawn"))
        return self._change(node, name=f"{node.name}b", was=node.name)

    def _rename_a_step(self) -> Program:
        node = self._pick(lambda node: node.kind in STEPS)
        return self._change(node, name=f"{node.name}b")

    def _rename(self) -> Program:
        node = self._pick(lambda node: node.kind not in (*STEPS, *_NAMELESS))
        return self._change(node, name=f"{node.name}b")

    def _rename_the_task(self) -> Program:
        if self.program.name == "purchase":
            raise _NoTargetError
        return replace(self.program, name="purchase")

    def _retype(self) -> Program:
        node = self._pick(lambda node: node.type in _OTHER_TYPES and node.kind != "race")
        return self._change(node, type=self._random.choice(_OTHER_TYPES[node.type]))

    def _change_the_parameters(self) -> Program:
        return replace(self.program, parameters=self._random.choice(_PARAMETERS))

    def _change_a_question(self) -> Program:
        return self._change(self._pick(lambda node: node.kind == "question"), wording="Really?")

    def _reorder(self) -> Program:
        block = self._choose([each for each in self._blocks() if len(each) > 1])
        nodes = list(block)
        first = self._random.randrange(len(nodes) - 1)
        nodes.insert(self._random.randrange(first + 1, len(nodes)), nodes.pop(first))
        return self._replace(block, tuple(nodes))

    def _insert(self) -> Program:
        return self._insert_into(self._blocks(), _partly_declared)

    def _insert_into_a_loop(self) -> Program:
        return self._insert_into(self._loops(), _partly_declared)

    def _insert_under_patched(self) -> Program:
        blocks = self._loops() if self._random.random() < 0.3 else self._blocks()
        return self._insert_into(blocks, lambda new: (self._generator.node("patched", blocks=(new,)),))

    def _insert_into(self, blocks: list[Block], guard: Callable[[Block], Block]) -> Program:
        block, generator = self._choose(blocks), self._generator
        index = self._random.randint(0, len(block))
        values = [node.id for node in block[:index] if has_value(node)]
        is_step = self._random.random() < 0.6
        new = (generator.step(values),) if is_step else generator.block(self._random.randint(1, 2), values, 1)
        return self._replace(block, (*block[:index], *guard(new), *block[index:]))

    def _blocks(self) -> list[Block]:
        """Those that take other statements; a long one several times."""
        inner = [block for node in self._compounds() for block in node.blocks]
        return [block for block in (self.program.body, *inner) for _ in block]

    def _loops(self) -> list[Block]:
        return [node.blocks[0] for node in self._compounds() if node.kind in LOOPS]

    def _compounds(self) -> Iterator[Node]:
        return (node for node in self.program.nodes.values() if node.kind not in ("race", "timeout"))

    def _is_raced(self, node: Node) -> bool:
        around = self.program.around(node.id)
        return node.kind in WAITS and bool(around) and around[-1].kind in ("race", "timeout")

    def _pick(self, fits: Callable[[Node], bool]) -> Node:
        nodes = self.program.nodes.values()
        return self._choose([node for node in nodes if fits(node) and node.id not in self._changed])

    def _choose(self, choices: list[Any]) -> Any:
        if not choices:
            raise _NoTargetError
        return self._random.choice(choices)

    def _change(self, node: Node, **fields: Any) -> Program:
        self._changed.add(node.id)
        block = next(each for each in _all_blocks(self.program.body) if node in each)
        return self._replace(
            block, tuple(replace(node, **fields) if each is node else each for each in block)
        )

    def _replace(self, old: Block, new: Block) -> Program:
        def within(block: Block) -> Block:
            if block is old:
                return new
            return tuple(replace(node, blocks=tuple(map(within, node.blocks))) for node in block)

        return replace(self.program, body=within(self.program.body))


def _partly_declared(block: Block) -> Block:
    """The developer gives `new=True` to every other inserted step."""
    return tuple(replace(node, is_new=node.kind in STEPS and node.id % 2 == 0) for node in block)


def _all_blocks(block: Block) -> Iterator[Block]:
    yield block
    for node in block:
        for inner in node.blocks:
            yield from _all_blocks(inner)
