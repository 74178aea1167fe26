"""Makes random programs."""

from dataclasses import replace
from itertools import count
from random import Random
from typing import Any, Final

from simulations.deploys.program import LOOPS, STEPS, WAITS, Block, Node, Program

_CALLS: Final = {
    "step": 22, "flaky": 4, "transaction": 2, "sleep": 4, "event": 4, "message": 5, "question": 7, "poll": 2, "spawn": 4, "map": 2,
    "emit": 2, "on_failure": 8,
}  # fmt: skip
_BLOCKS: Final = {"if": 5, "loop": 5, "scoped loop": 3, "scope": 2, "on_exit": 3, "fallback": 2}
_ASYNC_BLOCKS: Final = {"gather": 7, "race": 4, "timeout": 2}
KINDS: Final = frozenset({*_CALLS, *_BLOCKS, *_ASYNC_BLOCKS, "result", "last straw"})

_TYPES: Final = ("int", "str", "Receipt")
_DEEPEST: Final = 2


class Generator:
    """Makes the nodes of one program and of its edits."""

    def __init__(self, random: Random, *, is_async: bool) -> None:
        self.random, self._is_async, self._ids = random, is_async, count(1)

    def program(self) -> Program:
        random = self.random
        body = list(self.block(random.randint(3, 6), [], 0))
        # Tasks need a place to wait, and some need a reason to undo their steps.
        body.insert(random.randint(1, len(body)), self._call(random.choice(WAITS), []))
        for _ in range(random.randint(0, 2)):
            body.insert(random.randint(0, len(body) // 2), self.node("on_failure"))
        body.insert(random.randint(len(body) - 1, len(body)), self.node("last straw"))
        return Program(is_async=self._is_async, body=tuple(body))

    def subscription(self) -> Program:
        """A program whose tasks spend their lives in a loop."""
        month = (*self.block(2, [], 1), self.step([]), self._call(self.random.choice(WAITS), []))
        first, loop = self.step([]), self.node(self.random.choice(LOOPS), blocks=(month,))
        return Program(is_async=self._is_async, body=(first, loop, self.node("last straw")))

    def block(self, size: int, values: list[int], depth: int) -> Block:
        """Statements that may use the values of these nodes."""
        nodes: list[Node] = []
        results: list[Node] = []
        for _ in range(size):
            node = self._statement([*values, *(each.id for each in nodes if has_value(each))], depth)
            nodes.append(node)
            if node.kind == "spawn" and self.random.random() < 0.7:
                results.append(self.node("result", needs=node.id))
            if results and self.random.random() < 0.5:
                nodes.append(results.pop())
        return (*nodes, *results)

    def step(self, values: list[int]) -> Node:
        return self._call("step", values)

    def node(self, kind: str, **fields: Any) -> Node:
        number = next(self._ids)
        return Node(id=number, kind=kind, name=f"{kind.split()[-1]}{number}", **fields)

    def _statement(self, values: list[int], depth: int) -> Node:
        weights = dict(_CALLS)
        if depth < _DEEPEST:
            weights |= _BLOCKS | (_ASYNC_BLOCKS if self._is_async else {})
        if not values:
            weights.pop("if", None)
        [kind] = self.random.choices(list(weights), list(weights.values()))
        return self._call(kind, values) if kind in _CALLS else self._compound(kind, values, depth)

    def _call(self, kind: str, values: list[int]) -> Node:
        random = self.random
        if kind in STEPS:
            passes = random.choice(values) if values and random.random() < 0.5 else None
            return self.node(kind, type=random.choice((*_TYPES, "dict")), passes=passes)
        if kind in ("sleep", "emit", "on_failure"):
            return self.node(kind)
        has_timeout = kind in ("event", "message") and random.random() < 0.25
        return self.node(kind, type=random.choice(_TYPES), has_timeout=has_timeout)

    def _compound(self, kind: str, values: list[int], depth: int) -> Node:
        random = self.random
        if kind in ("race", "timeout"):
            kinds = random.sample(WAITS, 2) if kind == "race" else [random.choice(WAITS[1:])]
            waits = [replace(self._call(each, []), has_timeout=False) for each in kinds]
            return self.node(kind, type="int" if kind == "race" else None, blocks=tuple(zip(waits)))
        decides = kind == "if" or (kind in LOOPS and bool(values) and random.random() < 0.4)
        node = self.node(kind, needs=random.choice(values) if decides else None)
        sizes = [random.randint(1, 3 - depth) for _ in range(2 if kind in ("if", "gather") else 1)]
        return replace(node, blocks=tuple(self.block(size, values, depth + 1) for size in sizes))


def has_value(node: Node) -> bool:
    """Whether later statements can read a number from its variable."""
    return not node.is_removed and (node.kind == "result" or (node.type is not None and node.kind != "spawn"))
