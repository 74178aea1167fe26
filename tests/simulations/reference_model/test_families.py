"""A parent and its children have the states that a model in plain Python gives them, after any sequence of moves."""

from datetime import timedelta
from random import Random
from typing import Final

import pytest

from dura import DurableEngine
from simulations.reference_model.families import PARTS, POLL_SECONDS, QUESTIONS, Program
from support.runner.searching import usual_or_new
from support.stores.claims import claim
from support.stores.clocks import ManualClock
from support.stores.counts import Count
from support.stores.stores import rounds, rows

pytestmark = [pytest.mark.search, pytest.mark.slow]

_MOVES: Final = 200


class Model:
    """Each move is made in the store and here."""

    def __init__(self, program: Program, clock: ManualClock, chance: Random, *, gathers: bool) -> None:
        self.program, self.engine, self.clock, self.chance, self.gathers = (
            program,
            program.engine,
            clock,
            chance,
            gathers,
        )
        self.task_id = program.parent.spawn(gathers).task_id
        self.lives = 0
        self.begin()

    def begin(self) -> None:
        self.state, self.waits_for = "pending", ""
        self.children: dict[str, str] = {}
        self.seen: dict[str, str] = {}
        """The ends of children that the parent has stored."""
        self.stores_each = False
        self.unanswered = list(QUESTIONS)

    def stored(self) -> dict[str, str]:
        return dict(rows(self.engine.db_path, "SELECT task_id, state FROM tasks ORDER BY rowid"))

    def having(self, *states: str) -> list[str]:
        return [child for child, state in self.children.items() if state in states]

    def awaited(self) -> list[str]:
        return [child for child in self.having("pending") if child not in self.seen]

    def run_parent(self) -> None:
        before = self.stored()
        self.program.is_built = self.chance.random() < 0.5
        assert self.program.work("parents") == (self.state == "pending")
        new = {task_id: "pending" for task_id in self.stored() if task_id not in before}
        assert len(new) == (0 if self.children else PARTS)
        if self.state != "pending":
            return
        self.children |= new
        if self.gathers or not self.awaited():
            self.seen = {
                child: state for child, state in self.children.items() if state != "pending"
            } | self.seen
        if self.awaited():
            self.state, self.waits_for = "sleeping", "children"
            self.stores_each = self.gathers and len(self.awaited()) > 1
        elif set(self.seen.values()) != {"completed"}:
            self.state = "failed"
        elif self.unanswered or not self.program.is_built:
            self.state, self.waits_for = "sleeping", "answers" if self.unanswered else "poll"
        else:
            self.lives += 1
            self.begin()

    def end_child(self) -> None:
        if not self.having("pending"):
            return
        task = claim(self.engine, queue="parts")
        [end] = self.chance.choices(("completed", "failed", "cancelled"), (6, 1, 1))
        if end == "completed":
            self.engine.complete_run(run_id=task.run_id, result=task.params["number"])
        elif end == "failed":
            self.engine.fail_run(run_id=task.run_id, reason={"message": "no"}, retryable=False)
        else:
            self.engine.cancel_task(task.task_id)
        self.children[task.task_id] = end
        if self.waits_for == "children":
            if self.stores_each:
                self.seen.setdefault(task.task_id, end)
            if not self.awaited():
                self.wake()

    def wake(self) -> None:
        self.state, self.waits_for = "pending", ""

    def cancel(self) -> None:
        if self.waits_for == "children":
            children = self.chance.random() < 0.5
            self.engine.cancel_task(self.task_id, undo=False, children=children)
            self.state, self.waits_for = "cancelled", ""
            if children:
                self.children |= dict.fromkeys(self.having("pending"), "cancelled")

    def requeue_child(self) -> None:
        for child in self.having("failed", "cancelled")[:1]:
            self.engine.requeue_task(child)
            self.children[child] = "pending"

    def requeue_parent(self) -> None:
        if self.state in ("failed", "cancelled"):
            self.engine.requeue_task(self.task_id)
            self.seen = {child: end for child, end in self.seen.items() if end == "completed"}
            self.wake()

    def answer(self) -> None:
        if self.waits_for == "answers":
            self.chance.shuffle(self.unanswered)
            self.program.answer(self.task_id, self.unanswered.pop())
            if not self.unanswered:
                self.wake()

    def pass_time(self) -> None:
        self.clock.advance(POLL_SECONDS)
        if self.waits_for == "poll":
            self.wake()
            self.run_parent()

    def clean_up(self) -> None:
        if self.state in ("pending", "sleeping"):
            self.engine.cleanup(timedelta(seconds=1))


@pytest.mark.parametrize("seed", usual_or_new(range(4)))
def test_a_family_and_its_model_agree(
    seed: int, engine: DurableEngine, clock: ManualClock, monkeypatch: pytest.MonkeyPatch, count: Count
) -> None:
    # A few children are very many.
    monkeypatch.setattr("dura.app.calls.map_children.BATCH", 2)
    chance, program = Random(seed), Program(engine)
    model = Model(program, clock, chance, gathers=seed % 2 == 1)
    usual = [
        model.run_parent,
        model.end_child,
        model.requeue_child,
        model.requeue_parent,
        model.answer,
        model.pass_time,
    ]
    moves = rounds(engine.db_path, _MOVES)
    for move in chance.choices([*usual * 4, model.cancel, model.clean_up], k=moves):
        move()
        expected, stored = {model.task_id: model.state, **model.children}, model.stored()
        assert {task_id: stored.get(task_id) for task_id in expected} == expected, move.__name__
        assert engine.check() == ()
    assert [number for life in program.lives for number in life] == list(range(PARTS * model.lives))
    count("calls compared with the model", moves)
