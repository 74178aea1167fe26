"""A task's id is accepted as a UUID column returns it: with dashes, or as a `UUID`."""

from contextlib import suppress
from uuid import UUID

import pytest

from dura import ActionRefused, Context, InvalidValue, TaskNotFound
from dura.filters import parse
from dura.monitor import Monitor
from dura.records import TaskQuery, Want


class DriversUUID(UUID):
    """Some drivers, such as asyncpg, return a subclass."""


pytestmark = pytest.mark.parametrize(
    "spell",
    [lambda text: str(UUID(text)), lambda text: str(UUID(text)).upper(), UUID, DriversUUID],
    ids=["dashes", "capitals", "UUID", "subclass"],
)


def job() -> None:
    pass


def review(ctx: Context) -> bool:
    ctx.step("prepare", job)
    return ctx.ask("review", "Ship it?", bool)


def test_application_finds_the_task(app, spell):
    task = app.task(job)
    older, task_id = (task.options(delay="1h").spawn().task_id for _ in range(2))
    given = spell(task_id)
    assert app.info(given).task_id == task.handle(given).task_id == task_id
    assert [each.task_id for each in app.find(before=given)] == [older]
    with app.transaction() as tx:
        assert tx.info(given).task_id == task_id
        assert tx.send(given, "hello")
        tx.cancel(given)
    assert task.handle(given).status() == "cancelled"


def test_question_is_found_and_answered(app, sandbox, spell):
    task = app.task(review)
    first, second = task.spawn(), task.spawn()
    sandbox.drain()
    assert [each.task_id for each in app.engine.open_questions(spell(first.task_id))] == [first.task_id]
    app.answer(spell(first.task_id), True)
    app.engine.answer_question(task_id=spell(second.task_id), answer=False)
    assert (first.result(), second.result()) == (True, False)


def test_engine_finds_the_task(engine, spell):
    task_id = engine.spawn_task(name="job", params={}).task_id
    given = spell(task_id)
    assert engine.get_task(given).task_id == task_id
    engine.send_message(task_id=given, message="hello")
    for action in (
        engine.wake_task,
        engine.release_task,
        engine.request_stack,
        engine.acknowledge_task,
        engine.requeue_children,
        lambda task: engine.set_step_result(task, "step", 1),
    ):
        with suppress(ActionRefused):  # The task is found, but its state does not allow the action.
            action(given)
    engine.cancel_task(given)
    assert engine.rerun_task(given).created
    assert engine.requeue_task(given).task_id == task_id


def test_monitor_and_filters_find_the_task(engine, path, spell):
    task_id = engine.spawn_task(name="job", params={}).task_id
    engine.checkpoint(task_id=task_id, step_name="first", fn=job)
    given = spell(task_id)
    query = TaskQuery(where=parse(f"id:{given} {given}"))
    with Monitor(path) as monitor:
        seen = monitor.snapshot(Want(task_id=given, chosen=(given,), finished_steps=(given,), tasks=query))
        found = (seen.task.task, *seen.chosen, *seen.tasks.tasks, *monitor.find_tasks(given))
    assert [each.task_id for each in found] == [task_id] * 4
    assert [each.name for each in seen.finished_steps] == ["first"]


def test_unknown_id_is_not_found_and_other_types_are_refused(app, spell):
    unknown = UUID(int=1, version=4)
    with pytest.raises(TaskNotFound):
        app.info(spell(unknown.hex))
    with pytest.raises(TaskNotFound, match=str(unknown)):
        app.info(str(unknown))
    with pytest.raises(InvalidValue, match="task_id must be a str"):
        app.info(unknown.int)


def test_steps_of_the_engine_find_the_task(engine, spell):
    given = spell(engine.spawn_task(name="job", params={}).task_id)
    assert engine.checkpoint(task_id=given, step_name="first", fn=lambda: 1) == 1
    assert engine.get_checkpoint(task_id=given, step_name="first") == 1
