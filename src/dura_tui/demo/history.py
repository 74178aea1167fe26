"""The demo store's past: some minutes of the shop, really run, in a moment.

One thread plays the pool on a clock that is behind. Whatever takes time moves that clock instead of waiting, until it shows
the present. By then the store holds tasks of all kinds with plausible times, and what is still due goes on under the real pool.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from datetime import datetime, timedelta
from typing import Final

from dura import process_task
from dura.app.maintenance.scheduler import Scheduler
from dura.clock import system_clock
from dura.workers.executor import Handler
from dura.workers.maintenance.recorder import Recorder
from dura.workers.worker import default_worker_id
from dura_tui.demo.feeder import Feeder
from dura_tui.demo.shop import app, world

LENGTH: Final = timedelta(minutes=10)
"""How far back the past goes."""

_IDLE_SECONDS: Final = 3
"""How far the clock moves when there is no work."""

_ANSWER_EVERY: Final = timedelta(seconds=150)
"""How often a question is answered; the user answers those of the present."""

_ANSWERS: Final = {"approval": True, "supplier": "Nordlicht", "delivery": {"day": "Monday"}}
"""By step."""

_TROUBLE: Final = timedelta(minutes=2)
"""How long before the present the tax office did not answer, and the newsletter had a typo."""

_JAM: Final = timedelta(minutes=7)
"""How long before the present the printer stopped answering."""

_INVOICES: Final = 20
_LABELS: Final = 14


class CatchingUpClock:
    """The machine's clock, less a delay that only shrinks."""

    def __init__(self, behind: timedelta) -> None:
        self.behind = behind

    def __call__(self) -> datetime:
        return system_clock() - self.behind

    def advance(self, seconds: float) -> None:
        """Move towards the present, and never past it."""
        self.behind = max(self.behind - timedelta(seconds=seconds), timedelta(0))


def play(
    clock: CatchingUpClock,
    feeder: Feeder,
    jam_printer: Callable[[], None],
    progress: Callable[[float], object],
    *,
    speed: float,
) -> None:
    """Run the shop until the clock has caught up. The work takes `speed` times less than it says, as if done by so many workers."""
    scheduler, recorder, handlers = (
        Scheduler(app.engine, app.name, app.schedules),
        Recorder(app.engine),
        app.handlers(),
    )

    def play_until(behind: timedelta) -> None:
        answers_at = schedules_at = clock()
        while clock.behind > behind:
            progress(1 - clock.behind / LENGTH)
            recorder.turn()
            feeder.tick()
            if clock() >= schedules_at:
                schedules_at = clock() + timedelta(seconds=scheduler.spawn_due() or 0)
            if clock() >= answers_at:
                answers_at = clock() + _ANSWER_EVERY
                _answer()
            while clock.behind > behind and _work(handlers):
                recorder.turn()
            clock.advance(_IDLE_SECONDS)

    world.work = lambda seconds: clock.advance(seconds / speed)
    feeder.labels(_LABELS)
    play_until(_JAM)
    jam_printer()
    feeder.labels(_LABELS)
    play_until(_TROUBLE)
    world.tax_office_answers = False
    feeder.invoices(_INVOICES)
    feeder.every(300, feeder.newsletter)
    feeder.chats()
    play_until(timedelta(0))
    world.tax_office_answers = True


def _answer() -> None:
    """Answer the question that has waited longest."""
    for question in [each for each in app.engine.open_questions() if each.step in _ANSWERS][:1]:
        app.answer(question.task_id, _ANSWERS[question.step], question=question, by="mia@office")


def _work(handlers: Mapping[str, Handler]) -> bool:
    """Do what a worker of a pool does in one turn. Returns whether there was work."""
    engine = app.engine
    task = engine.claim_task(worker_id=default_worker_id("history"))
    if task is None:
        return False
    if task.name in handlers:
        process_task(engine, handlers=handlers, task=task)
    else:
        engine.defer_run(run_id=task.run_id, claim_token=task.claim_token)
    return True
