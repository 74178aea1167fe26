"""What a seed stands for: a program, its deploys, and where each task is left before each of them."""

from dataclasses import dataclass
from random import Random
from typing import Final, NamedTuple

from simulations.deploys.edits import RISKY, SAFE, Editor
from simulations.deploys.generator import Generator
from simulations.deploys.program import LOOPS, WAITS, Block, Program

TASKS: Final = ("ann", "bob", "cy", "dee")

_STOPS: Final = {
    "not begun": 1, "crashed": 5, "drained": 4, "parked": 9, "woken": 4, "cancelled": 1, "undoing": 3,
}  # fmt: skip
_DISGUISES: Final = ({"reorder", "rename a step"}, {"reorder", "rename"})
"""No history tells a call that was renamed and moved to the end from one that was removed and another that was added."""
_PARKS: Final = (*WAITS, "poll", "flaky", "result", "map")


class Stop(NamedTuple):
    """Where a task is left.

    It crashes or is drained after so many further calls. The other kinds count how often it has been parked.
    """

    kind: str
    after: int


@dataclass(frozen=True, kw_only=True)
class Deploy:
    stops: dict[str, Stop]
    """Where the previous program leaves each task."""
    edits: tuple[str, ...]
    program: Program


@dataclass(frozen=True, kw_only=True)
class Case:
    seed: int
    program: Program
    deploys: tuple[Deploy, ...]
    doomed: frozenset[str]
    """The tasks that fail near their end."""
    cancelled: frozenset[str]
    """Those that are cancelled right after the last deploy."""

    @property
    def is_careful(self) -> bool:
        """Whether the application has `ask_before_undo` and `undo_cancels_children`."""
        return self.seed % 3 != 2


def case_of(seed: int) -> Case:
    random = Random(seed)
    generator = Generator(random, is_async=seed % 2 == 1)
    is_subscription = seed % 5 == 0
    program = generator.subscription() if is_subscription else generator.program()
    editor, any_edit = Editor(generator, program), SAFE | RISKY
    if is_subscription:
        any_edit["insert into a loop"] *= 8
    calls, parks = _size(program.body)

    def stop(share: float) -> Stop:
        [kind] = random.choices(list(_STOPS), list(_STOPS.values()))
        return Stop(kind, int(random.random() * share * (calls if kind in ("crashed", "drained") else parks)))

    def deploy(weights: dict[str, int], share: float) -> Deploy:
        is_double = random.random() < 0.2
        edits = (editor.edit(weights),)
        if is_double:
            edits += (
                editor.edit({kind: n for kind, n in weights.items() if {kind, *edits} not in _DISGUISES}),
            )
        return Deploy(stops={who: stop(share) for who in TASKS}, edits=edits, program=editor.program)

    # Only the last deploy is risky, so that any harm belongs to its report.
    is_twice = random.random() < 0.25
    deploys = (deploy(SAFE, 0.6), deploy(any_edit, 0.4)) if is_twice else (deploy(any_edit, 1),)
    return Case(
        seed=seed,
        program=program,
        deploys=deploys,
        doomed=frozenset(who for who in TASKS if random.random() < 0.35),
        cancelled=frozenset(who for who in TASKS if random.random() < 0.12),
    )


def _size(block: Block) -> tuple[float, float]:
    """About how many calls a task makes, and how often it is parked."""
    calls = parks = 0.0
    for node in block:
        calls += not node.blocks and node.kind != "on_failure"
        parks += node.kind in _PARKS
        times = 2 if node.kind in LOOPS else 0.5 if node.kind in ("if", "race") else 1
        for inner_calls, inner_parks in map(_size, node.blocks):
            calls, parks = calls + times * inner_calls, parks + times * inner_parks
    return calls, parks
