"""Makes a program from a seed, writes its source, and proposes smaller programs."""

import itertools
import re
import textwrap
from collections.abc import Iterator
from dataclasses import dataclass, replace
from random import Random
from string import Template
from typing import Final

from simulations.against_plain_python.statements import BLOCK_LINE, FORBIDDEN_IN, STATEMENTS

_DEPTH: Final = 3
_ENDINGS: Final = {"raise", "return", "be cancelled"}

_ASYNC_SPELLING: Final = re.compile(
    r"await |async |Async|push_async_|async(?=contextmanager)|\ba(?=(?:spawn|result|cancel|closing|work|fail|pages)\b)"
)
"""What has to be deleted from async source to get its ordinary twin."""


@dataclass(frozen=True, kw_only=True)
class Node:
    """One use of a statement."""

    name: str
    number: int
    choices: dict[str, str]
    blocks: tuple[Block, ...]


Block = tuple[Node, ...]


@dataclass(frozen=True, kw_only=True)
class Program:
    body: Block
    is_async: bool


def generate(seed: int) -> Program:
    """The program of a seed. Odd seeds give async programs."""
    random, numbers, is_async = Random(seed), itertools.count(1), seed % 2 == 1
    possible = [name for name, each in STATEMENTS.items() if is_async or not each.needs_asyncio]
    # With only a few kinds of statements in each program, these meet each other more often.
    chosen = ["step", *random.sample(possible, random.randint(6, 16))]

    def block(names: list[str], depth: int, length: int) -> Block:
        nodes: list[Node] = []
        while len(nodes) < length and not (nodes and nodes[-1].name in _ENDINGS):
            nodes.append(node(names, depth))
        return tuple(nodes)

    def node(names: list[str], depth: int) -> Node:
        nested = [name for name in names if STATEMENTS[name].blocks]
        flat = [name for name in names if name not in nested]
        nests = nested and random.random() < depth / (_DEPTH + 1)
        statement = STATEMENTS[random.choice(nested if nests else flat)]
        return Node(
            name=statement.name,
            number=next(numbers),
            choices={hole: random.choice(options) for hole, options in statement.choices.items()},
            blocks=tuple(
                block(
                    [name for name in names if name not in FORBIDDEN_IN[kind]],
                    depth - 1,
                    random.randint(1, 2),
                )
                for kind in statement.blocks
            ),
        )

    return Program(body=block(chosen, _DEPTH, random.randint(2, 3)), is_async=is_async)


def source_of(program: Program) -> str:
    """The source of a function `main(ctx, s)`."""
    source = "async def main(ctx, s):\n" + textwrap.indent(_block_source(program.body), "    ")
    return source if program.is_async else _ASYNC_SPELLING.sub("", source)


def smaller(program: Program) -> Iterator[Program]:
    """The programs that are simpler by one change."""
    return (replace(program, body=body) for body in _smaller_blocks(program.body))


def nodes_of(block: Block) -> Iterator[Node]:
    for node in block:
        yield node
        for inner in node.blocks:
            yield from nodes_of(inner)


def _block_source(block: Block) -> str:
    return "\n".join(map(_node_source, block)) or "pass"


def _node_source(node: Node) -> str:
    with_choices = Template(STATEMENTS[node.name].template).safe_substitute(node.choices)
    numbered = Template(with_choices).safe_substitute(n=node.number)
    blocks = iter(node.blocks)
    return BLOCK_LINE.sub(lambda line: textwrap.indent(_block_source(next(blocks)), line[1]), numbered)


def _smaller_blocks(block: Block) -> Iterator[Block]:
    for index, node in enumerate(block):
        for replacement in _replacements(node):
            yield (*block[:index], *replacement, *block[index + 1 :])


def _replacements(node: Node) -> Iterator[Block]:
    """Nothing, one of the node's blocks, a plain step, or the node with a smaller block or a plainer choice."""
    yield ()
    yield from filter(None, node.blocks)
    if node.name != "step":
        yield (Node(name="step", number=node.number, choices={"work": "awork"}, blocks=()),)
    for index, block in enumerate(node.blocks):
        for less in _smaller_blocks(block):
            yield (replace(node, blocks=(*node.blocks[:index], less, *node.blocks[index + 1 :])),)
    for hole, (plainest, *_) in STATEMENTS[node.name].choices.items():
        if node.choices[hole] != plainest:
            yield (replace(node, choices=node.choices | {hole: plainest}),)
