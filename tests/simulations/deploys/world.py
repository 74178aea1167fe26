"""What generated programs call, and the ledger of what they have done. None of it is read from the store."""

import asyncio
import threading
import time
import zlib
from collections import Counter
from collections.abc import Coroutine, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from typing import Any

from dura import GiveUp, StepFailed, current_context
from dura.store.claim_state.held_claim import current
from simulations.deploys.program import Place, Program


@dataclass
class Receipt:
    total: int


@dataclass
class NotedReceipt:
    total: int
    note: str = ""


@dataclass
class Invoice:
    total: int
    currency: str


class CrashError(Exception):
    """Ends a function whose worker is to be taken for dead."""


def number_of(key: object) -> int:
    """The outcome of a call, which is the same under every program."""
    return 1 + zlib.crc32(str(key).encode()) % 6


async def first_of(*branches: Coroutine[Any, Any, None]) -> int:
    tasks = [asyncio.create_task(each) for each in branches]
    try:
        await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
        winner = next(each for each in tasks if each.done())
        winner.result()
        return tasks.index(winner)
    finally:
        for each in tasks:
            each.cancel()


@dataclass(kw_only=True)
class Life:
    """What has happened to one task and its children."""

    who: str
    is_doomed: bool
    task_id: str = ""
    is_cancelled: bool = False
    effects: Counter[str] = field(default_factory=Counter)
    """By their places; those of a map's children also have the item."""
    answers: Counter[str] = field(default_factory=Counter)
    """How often a person has answered each question."""
    decisions: list[str] = field(default_factory=list)
    """The answers to the question whether to undo its steps."""
    is_refused: bool = False
    """Whether it has failed on purpose."""
    has_undone: bool = False
    """Whether a step of `on_failure` was called."""
    late_children: set[str] = field(default_factory=set)
    """The places of the spawns and maps whose children have had their effects after that."""
    happened: set[Place] = field(default_factory=set)
    """The waits whose event or message the world has sent. It does that once."""
    tries: Counter[Place] = field(default_factory=Counter)
    called: set[str] = field(default_factory=set)
    """The names of the steps whose functions were called."""
    finished: set[Place] = field(default_factory=set)
    waited: set[Place] = field(default_factory=set)
    """The calls at which it was parked: waits, and steps between their attempts."""
    owed: set[Place] = field(default_factory=set)
    """The undo steps of its latest run that did not crash."""
    drained_in_branches: set[Place] = field(default_factory=set)
    patches: dict[Place, bool] = field(default_factory=dict)
    run: Run | None = None
    interruption: str | None = None
    """`crashed`, `drained` or `undoing`: what is to end its run."""
    countdown: int = 0
    wants_stop: threading.Event = field(default_factory=threading.Event)

    def open_calls(self) -> list[Place]:
        return [] if self.run is None else sorted(self.run.open - self.finished)

    def note_end_of_run(self) -> None:
        if self.run is not None and not self.run.has_crashed:
            self.owed |= self.run.registered


class World:
    def __init__(self, program: Program, lives: list[Life]) -> None:
        self.program = program
        self.lives = {life.who: life for life in lives}
        self.is_dry = False
        self.faults: list[str] = []
        self.has_only_safe_edits = True
        self.patches_checked: Counter[bool] = Counter()

    def forget_renamed_patches(self, new: Program) -> None:
        """A scope is part of the names of its patches. The dry run has to report the harm of renaming it."""

        def scopes(program: Program, node: int) -> list[str]:
            around = program.around(node) if node in program.nodes else ()
            return [each.name for each in around if each.kind in ("scope", "scoped loop")]

        for life in self.lives.values():
            for place in list(life.patches):
                if scopes(new, place.node) != scopes(self.program, place.node):
                    del life.patches[place]

    @contextmanager
    def dry(self) -> Iterator[None]:
        self.is_dry = True
        try:
            yield
        finally:
            self.is_dry = False

    def begin(self, who: str) -> Run:
        """Called whenever the task's function starts. A dry run gets a life of its own, so that it leaves no trace."""
        life = Life(who=who, is_doomed=False) if self.is_dry else self.lives[who]
        life.note_end_of_run()
        life.run = Run(self, life, is_dry=self.is_dry)
        return life.run

    def act_as_child(self, key: str) -> None:
        who, _, effect = key.partition(" ")
        if self.is_dry:
            self.faults.append(f"the dry run has called the child {key}")
        life = self.lives[who]
        life.effects[effect] += 1
        if life.has_undone:
            life.late_children.add(effect.partition(" ")[0])


class Run:
    """One call of a task's function: the variable `at` of the source."""

    def __init__(self, world: World, life: Life, *, is_dry: bool) -> None:
        self.world, self.program, self.life, self.is_dry = world, world.program, life, is_dry
        self.open: set[Place] = set()
        """Its latest calls, without those that have lost a race before them."""
        self.registered: set[Place] = set()
        self.has_crashed = False
        self.finished_before = frozenset(life.finished)
        self.new_step: Place | None = None
        """The latest step that it has called since the last call that an earlier run had finished."""

    @contextmanager
    def __call__(self, node: int, *rounds: int) -> Iterator[Call]:
        place = Place(node, rounds)
        self.open = {place, *(each for each in self.open if not self.program.precedes(each, place))}
        is_new = place not in self.life.finished
        try:
            yield Call(self, place)
        except StepFailed:
            self.life.finished.add(place)
            raise
        finally:
            self.new_step = self.new_step if is_new else None
        if self.life.is_cancelled:
            return  # The call may have been skipped.
        self.life.finished.add(place)
        # A crash beside another branch could come between that branch's effect and its commit.
        may_end = self.life.interruption == "drained" or not self.program.is_in_branch(node)
        if is_new and may_end and self.life.interruption in ("crashed", "drained"):
            self.life.countdown -= 1
            if self.life.countdown < 0:
                self.interrupt()

    def owes(self, node: int, *rounds: int) -> Call:
        self.registered.add(place := Place(node, rounds))
        return Call(self, place)

    def patched(self, answer: bool, node: int, *rounds: int) -> bool:
        """Compare an answer of `ctx.patched` with the model, and return it."""
        if self.is_dry:
            return answer
        life, place = self.life, Place(node, rounds)
        is_first = place not in life.patches
        self.new_step = self.new_step if is_first else None
        expected = self._model(place) if is_first else life.patches[place]
        if expected is not None:
            self.world.patches_checked[expected] += is_first
            if answer is not expected:
                when = "at first" if is_first else "in a replay"
                self.world.faults.append(f"patched: {life.who} gets {answer} at {place} {when}")
        if not life.is_cancelled or not answer:
            life.patches[place] = answer
        return answer

    def _model(self, patch: Place) -> bool | None:
        """True right after a new step, or if all that the task has done comes before this place. False if it has been beyond it."""
        life, program = self.life, self.program
        if self._follows_new_step(patch) and not program.is_in_branch(patch.node):
            return True
        if not self.world.has_only_safe_edits:
            return None
        past = life.finished | life.waited
        if any(program.precedes(patch, each) for each in past):
            return False
        # Where the task is depends on the order of its branches, or on a call that the program no longer has.
        beside = [each for each in past if not program.precedes(each, patch)]
        later_patches = [each for each in life.patches if not program.precedes(each, patch)]
        # A drain leaves a record of the undo steps, and of the waits that branches have begun.
        begun = [each for each in life.owed | life.drained_in_branches if program.precedes(patch, each)]
        if beside or later_patches or begun or life.is_cancelled or ends_with_removed(program, past):
            return None
        return True

    def _follows_new_step(self, patch: Place) -> bool:
        """The step of an `on_exit` is replayed outside of `at`, so its stored outcome is looked for here."""
        program, new = self.program, self.new_step
        exits = self.registered & self.finished_before
        return new is not None and not any(
            program.precedes(each, patch) and not program.precedes(each, new) for each in exits
        )

    def interrupt(self) -> None:
        """Let the test stop the pool. After a crash, the run writes nothing more, and stays `running`."""
        claim, kind, self.life.interruption = current.get(), self.life.interruption, None
        self.life.wants_stop.set()
        while not claim.pool.is_stopping():
            time.sleep(0.001)
        if kind == "crashed":
            claim.ended = self.has_crashed = True
            raise CrashError


def ends_with_removed(program: Program, past: set[Place], order: Program | None = None) -> bool:
    """Whether a task has made a call that is now removed, and none after it that the program still has.

    `order` is the program that says what "after" means, if it is another one.
    """
    kept = [each for each in past if each.node in program.nodes]
    return any(
        not any((order or program).precedes(each, later) for later in kept)
        for each in past
        if each.node not in program.nodes
    )


@dataclass
class Call:
    """The variable `call` of the source, whose methods are the bodies of steps."""

    run: Run
    place: Place

    def __str__(self) -> str:
        return f"{self.run.life.who} {self.place}"

    def act(self, *, failures: int = 0) -> int:
        if self._try() <= failures:
            raise ConnectionError("try again")
        self.run.life.effects[str(self.place)] += 1
        self.run.life.finished.add(self.place)
        return number_of(self)

    def undo(self) -> None:
        life = self.run.life
        life.has_undone |= self.run.program.nodes[self.place.node].kind == "on_failure"
        if self._try() == 1 and number_of(self) == 1:
            if self._is_in_order():
                life.waited.add(self.place)
            raise ConnectionError("try again")
        life.effects[str(self.place)] += 1
        if self._is_in_order():
            life.finished.add(self.place)
        elif life.interruption == "undoing":
            self.run.interrupt()

    def is_ready(self) -> bool:
        return self._try() > 1

    def decline(self) -> None:
        self._try()
        raise GiveUp("declined")

    def decline_if_doomed(self) -> None:
        self._try()
        if self.run.life.is_doomed:
            self.run.life.is_refused = True
            raise GiveUp("declined")

    def _is_in_order(self) -> bool:
        """Whether this is the step of an `on_exit` at the end of its block."""
        return self.run.program.nodes[self.place.node].kind == "on_exit" and not self.run.life.is_cancelled

    def _try(self) -> int:
        run = self.run
        if run.is_dry:
            run.world.faults.append(f"the dry run has called the step at {self.place}")
        run.new_step = self.place
        run.life.called.add(current_context().current_step.name)
        run.life.tries[self.place] += 1
        return run.life.tries[self.place]
