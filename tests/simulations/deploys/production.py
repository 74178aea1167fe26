"""Real pools on a store, and the people and services around them."""

import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from datetime import UTC, datetime, timedelta
from functools import partial
from pathlib import Path
from random import Random
from typing import Any, Final, NamedTuple

from dura import ActionRefused, Dura, DurableEngine, InvalidValue
from dura.base.reserved_names import UNDO_QUESTION
from dura.base.states import TERMINAL
from simulations.deploys.case import Case, Stop
from simulations.deploys.program import LOOPS, Place, Program
from simulations.deploys.source import source_of
from simulations.deploys.world import Life, World, number_of
from support.stores.clocks import ManualClock
from support.stores.stores import Address

_TICK: Final = timedelta(seconds=200)
"""The clock moves by multiples of this, which outlasts a lease and hides the jitter of retries."""

_MOST_DEFERRALS: Final = 2
"""A task that workers have left to others this often waits for other code."""

_MOST_ACTIONS: Final = 1_000

_RUNS: Final = """
    SELECT t.task_id, t.state, r.available_at, r.deferrals, r.sleep_cause, t.ending IS NOT NULL,
           r.state = 'sleeping' AND r.sleep_cause = 'deferred' AND r.unfit LIKE 'the code has changed%'
    FROM tasks t JOIN runs r ON r.run_id = t.last_attempt_run WHERE t.queue = ? ORDER BY t.task_id
"""


class Row(NamedTuple):
    task_id: str
    state: str
    available_at: str
    deferrals: int
    sleep_cause: str | None
    is_undoing: bool
    is_held: bool
    """Whether it waits for corrected code, because of a new step."""

    @property
    def due(self) -> datetime:
        return datetime.fromisoformat(self.available_at)


class Production:
    """One store. Each task has a queue of its own, which its children share, so that a pool can serve it alone."""

    def __init__(self, case: Case, address: Address, folder: Path) -> None:
        self.address, self._folder, self._seed = address, folder, case.seed
        self.clock = ManualClock()
        # `check_deploy` uses the machine's clock, by which nothing is ever due then.
        self.clock.moment = datetime(2120, 1, 1, tzinfo=UTC)
        self.engine = DurableEngine(address, clock=self.clock, synchronous="NORMAL")
        self.lives = [Life(who=who, is_doomed=who in case.doomed) for who in case.deploys[0].stops]
        self.world = World(case.program, self.lives)
        self._randoms = {life.who: Random(f"{case.seed} {life.who}") for life in self.lives}
        self._versions = 0
        self._options = dict.fromkeys(("ask_before_undo", "undo_cancels_children"), case.is_careful)
        self.deploy(case.program)
        # The tasks run one after the other. The earlier ones sleep longer, so that not all their sleeps end meanwhile.
        for number, life in enumerate(self.lives):
            task = self.app.tasks[case.program.name].options(queue=life.who)
            life.task_id = task.spawn(life.who, 600 * 8 ** (len(self.lives) - number - 1), 1).task_id

    def deploy(self, program: Program) -> None:
        self._versions += 1
        self.world.forget_renamed_patches(program)
        self.world.program, self.app = program, Dura(self.address, name="shop", **self._options)
        self.app.use(self.engine)
        file = self._folder / f"shop_{self._seed}_{self._versions}.py"
        file.write_text(source := source_of(program))
        module = {"__name__": "shop", "__file__": str(file), "app": self.app, "world": self.world}
        exec(compile(source, file, "exec", dont_inherit=True), module)

    def rows(self, life: Life) -> list[Row]:
        """The task and its children."""
        found = self.engine.database.read(lambda db: db.execute(_RUNS, (life.who,)).fetchall())
        return sorted(map(Row._make, found), key=lambda row: row.task_id != life.task_id)

    def leave(self, life: Life, stop: Stop) -> None:
        """Run a task up to a point."""
        if stop.kind == "not begun":
            return
        parks = _MOST_ACTIONS if stop.kind in ("crashed", "drained") else stop.after
        if stop.kind == "undoing" and life.is_doomed:
            parks = _MOST_ACTIONS
        life.interruption, life.countdown = stop.kind, stop.after
        with self._pool([life]):
            self._serve(life, parks)
            if stop.kind == "undoing" and not life.wants_stop.is_set():
                self.cancel(life)
                self._settle(life)
        life.interruption = None
        life.wants_stop.clear()
        life.note_end_of_run()
        self._note_waits(life)
        if stop.kind == "drained":
            program = self.world.program
            life.drained_in_branches.update(
                each for each in life.open_calls() if program.is_in_branch(each.node)
            )
        if stop.kind == "cancelled":
            self.cancel(life)
        if stop.kind == "woken":
            self._act(life)
        if self._randoms[life.who].random() < 0.5:
            self._send_early(life)

    def finish(self) -> None:
        """Run all tasks until they have ended, or the world can do nothing more for them."""
        with self._pool(self.lives):
            for life in self.lives:
                self._serve(life, _MOST_ACTIONS)

    def cancel(self, life: Life) -> None:
        row = self.rows(life)[0]
        if row.state not in TERMINAL and not row.is_undoing:
            life.is_cancelled = True
            self.engine.cancel_task(life.task_id)

    @contextmanager
    def _pool(self, lives: list[Life]) -> Iterator[None]:
        if any(self.rows(life)[0].state == "running" for life in lives):
            self.clock.moment += _TICK
        self._served = lives
        with self.app.workers(1, queues=[life.who for life in lives], grace=120):
            yield

    def _serve(self, life: Life, parks: int) -> None:
        """Do one thing at a time, whenever the workers have nothing to do."""
        for _ in range(parks):
            if not (self._settle(life) and self._act(life)):
                return
        assert parks < _MOST_ACTIONS, f"{life.who} does not come to an end"
        self._settle(life)

    def _settle(self, life: Life) -> bool:
        """Wait until the workers are idle. Returns False if the task wants its pool to stop instead."""
        for signal in self.engine.database.work_signals:
            signal.notify_all()  # They do not notice when the clock moves.
        # Shorter pauses than those of `wait_until`: a seed waits some fifty times, mostly for a millisecond or two.
        deadline, pause = time.monotonic() + 120, 0.003
        while not life.wants_stop.wait(pause):
            if not any(self._is_busy(row) for each in self._served for row in self.rows(each)):
                self._note_waits(life)
                return True
            assert time.monotonic() < deadline, f"the workers do not come to rest: {self.rows(life)}"
            pause = min(pause * 1.5, 0.05)
        return False

    def _is_busy(self, row: Row) -> bool:
        return row.state in ("pending", "running") or (row.state == "sleeping" and row.due <= self.clock())

    def _note_waits(self, life: Life) -> None:
        row = self.rows(life)[0]
        if row.state == "sleeping" and not row.is_undoing:
            life.waited.update(life.open_calls())

    def _act(self, life: Life) -> bool:
        """Do one of the things that the deployed program needs for this task. Returns False if none is left."""
        rows, nodes = self.rows(life), self.world.program.nodes
        actions = [partial(self._answer, life, each) for each in self._questions(life)]
        if rows[0].state not in TERMINAL and not rows[0].is_undoing:
            actions += [
                partial(self._send, life, place)
                for place in life.open_calls()
                if place.node in nodes
                and nodes[place.node].kind in ("event", "message")
                and place not in life.happened
            ]
        sleeping = [row for row in rows if row.state == "sleeping" and row.deferrals < _MOST_DEFERRALS]
        if dues := [row.due for row in sleeping if row.due.year < 9999]:
            actions.append(partial(self._pass_time, min(dues)))
        if actions:
            self._randoms[life.who].choice(actions)()
        return bool(actions)

    def _questions(self, life: Life) -> list[Any]:
        return sorted(self.engine.open_questions(life.task_id), key=lambda question: question.step)

    def _answer(self, life: Life, question: Any) -> None:
        """People answer whatever they are shown, in the form that they are shown. A broken task gets one more try."""
        if question.step == UNDO_QUESTION:
            life.decisions.append("fail" if life.decisions else "again")
            return self.app.answer(life.task_id, life.decisions[-1], question=question)
        life.answers[question.details] += 1
        for value in _values(question.details).values():
            with suppress(InvalidValue):
                return self.app.answer(life.task_id, value, question=question)
        raise AssertionError(f"no answer fits {question}")

    def _send(self, life: Life, place: Place) -> None:
        """Services use the names and types of the deployed program."""
        node, key = self.world.program.nodes[place.node], f"{life.who} {place}"
        life.happened.add(place)
        if node.kind == "event":
            self.app.emit(f"{node.name} {key}", _values(key)[node.type])
            return
        with suppress(ActionRefused):
            handle = self.app.tasks[self.world.program.name].handle(life.task_id)
            handle.send(_values(key)[node.type], topic=f"topic{node.id}")

    def _send_early(self, life: Life) -> None:
        """Send a message that the task has not asked for yet."""
        program = self.world.program
        places = {
            Place(node.id, tuple(0 for each in program.around(node.id) if each.kind in LOOPS))
            for node in program.nodes.values()
            if node.kind == "message"
        }
        if unasked := sorted(places - life.happened - life.finished - life.waited):
            self._send(life, self._randoms[life.who].choice(unasked))

    def _pass_time(self, until: datetime) -> None:
        self.clock.moment += _TICK * max(0, -((self.clock() - until) // _TICK))


def _values(key: str) -> dict[str, Any]:
    """The payload of an event or a message, or an answer, in each type."""
    number = number_of(key)
    return {
        "str": "x" * number,
        "int": number,
        "Receipt": {"total": number},
        "NotedReceipt": {"total": number},
        "Invoice": {"total": number, "currency": "EUR"},
    }
