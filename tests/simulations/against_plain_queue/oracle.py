"""Runs a program on the model and on dura with the same faults, and compares what they have processed."""

from collections.abc import Iterator
from contextlib import closing
from dataclasses import dataclass, replace
from functools import partial
from itertools import cycle, product
from operator import le
from random import Random
from typing import Any

from dura.testing import Sandbox
from simulations.against_plain_queue.durable import DuraQueue
from simulations.against_plain_queue.faults import Fault, Points
from simulations.against_plain_queue.model import PlainQueue
from simulations.against_plain_queue.programs import Duplicates, Program, Site
from simulations.against_plain_queue.tables import ROW_TYPES, Tables


class RowsLostError(AssertionError):
    """dura has not processed a row that the model has processed."""


@dataclass(frozen=True, kw_only=True)
class Trial:
    seed: int
    row_type: type = int
    constants: tuple[str, ...] = ()
    fault: Fault = Fault.EXCEPTION
    points: tuple[int, ...] = ()
    """Where the fault happens. Points count from 1, and through all attempts."""
    children_first: bool = True


@dataclass(frozen=True, kw_only=True)
class Outcome:
    times: list[int]
    """How often each row was processed."""
    incomplete: list[tuple[str, str]]
    points: int


def trials(program: Program, seed: int) -> Iterator[Trial]:
    """One trial without a fault, and for each point one with each fault and one with a fault twice.

    The seed chooses the arguments of the spawns, and all details of the double faults.
    """
    random = Random(f"{seed} {program.start.__name__}")
    forms = list(product(ROW_TYPES, [(), ("reminder",)]))
    random.shuffle(forms)
    plain = (Trial(seed=seed, row_type=each, constants=constants) for each, constants in cycle(forms))
    yield (undisturbed := next(plain))
    for point in range(1, play(program, undisturbed, PlainQueue()).points + 1):
        for fault in program.faults:
            yield replace(next(plain), fault=fault, points=(point,))
        yield replace(
            next(plain),
            fault=random.choice(program.faults),
            points=(point, point + random.randint(1, 4)),
            children_first=random.random() < 0.5,
        )


def judge(program: Program, trial: Trial, sandbox: Sandbox, *, repeat_spawns: bool) -> None:
    """Run a trial on both queues.

    Raises:
        RowsLostError: dura has lost a row.
        AssertionError: dura has left a task incomplete, or has processed a row too often.
    """
    expected = play(program, trial, PlainQueue())
    assert all(expected.times), f"the program loses rows on the model: {trial}"
    with closing(
        DuraQueue(sandbox, repeat_spawns=repeat_spawns, children_first=trial.children_first)
    ) as queue:
        found = play(program, trial, queue)
    report = f"\n{trial}\nmodel: {expected}\ndura:  {found}"
    if not all(found.times):
        raise RowsLostError(f"dura has lost rows{report}")
    assert set(found.incomplete) <= set(expected.incomplete), f"tasks have not completed{report}"
    if program.duplicates in (Duplicates.AS_IN_MODEL, Duplicates.WITH_OTHER_ARGUMENTS) and repeat_spawns:
        assert found.times == expected.times, f"not every spawn of a retry was new{report}"
    elif program.duplicates is Duplicates.WITH_OTHER_ARGUMENTS:
        assert all(map(le, found.times, expected.times)), f"dura has repeated more than the model{report}"
    elif program.duplicates is Duplicates.NEVER or not (
        program.duplicates is Duplicates.ALLOWED or repeat_spawns
    ):
        assert max(found.times) == 1, f"dura has processed rows twice{report}"


def play(program: Program, trial: Trial, queue: Any) -> Outcome:
    tables = Tables(trial.row_type, trial.seed)
    point = Points(trial.points, partial(queue.interrupt, trial.fault))
    program.start(Site(queue=queue, tables=tables, point=point, constants=trial.constants))
    queue.work()
    if trial.fault is Fault.REQUEUE:
        for _ in trial.points:
            queue.requeue("dispatch")
            queue.work()
    times = [tables.processed[row] for row in tables.rows]
    return Outcome(times=times, incomplete=queue.incomplete(), points=point.passed)
