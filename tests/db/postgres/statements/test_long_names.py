"""Text that a server cannot index is refused before anything depends on it, or is cut."""

from random import Random

import pytest

from dura import Context, Dura, DurableEngine, NotStorable, TaskFailed
from support.stores.claims import claim, started
from support.stores.clocks import ManualClock

pytestmark = pytest.mark.server

LONG = Random(0).randbytes(2000).hex()
"""Random, since the server compresses what it indexes."""


def test_a_run_is_taken_back_from_a_worker_with_a_long_id(engine: DurableEngine, clock: ManualClock) -> None:
    engine.spawn_task(name="job", params=None)
    claim(engine, worker_id=LONG)
    clock.advance(1000)
    assert claim(engine).reclaims == 1


def test_a_task_that_could_be_spawned_can_fail_with_any_error(engine: DurableEngine) -> None:
    with pytest.raises(NotStorable):
        engine.spawn_task(name=LONG[:2500], params=None)
    task = started(engine, name=LONG[:1990])
    engine.fail_run(run_id=task.run_id, reason={"type": LONG}, retryable=False)
    assert engine.get_task(task.task_id).state == "failed"


@pytest.mark.parametrize("name", [LONG, "a\0b"], ids=["long", "NUL"])
def test_a_step_is_refused_before_it_runs_and_earlier_ones_are_undone(
    engine: DurableEngine, name: str
) -> None:
    app, done = Dura(engine.db_path, attempts=1), list[str]()
    app.use(engine)

    @app.task(attempts=1, ask_before_undo=False)
    def order(ctx: Context) -> None:
        ctx.on_failure("refund", done.append, "refund")
        ctx.on_failure(name, done.append, "undo")
        ctx.step(f"{name}!", done.append, "step")

    with app.workers(1), pytest.raises(TaskFailed, match="PostgreSQL"):
        order.spawn().result(60)
    with pytest.raises(NotStorable):
        engine.checkpoint(
            task_id=started(engine).task_id, step_name=name, fn=lambda: done.append("checkpoint")
        )
    assert done == ["refund"]
