"""Tests of tasks from `django_tasks` and from `django.tasks`. `test_django_tasks.py` runs them as the module `site_tests`.

Django 5.2 has only the first package. On Django 6, a project may use both.
"""

import asyncio
import pickle
from collections.abc import Iterator
from dataclasses import dataclass
from datetime import UTC, datetime
from decimal import Decimal
from importlib import import_module
from threading import Event
from typing import Any
from uuid import UUID

import django
import django_tasks
import pytest
from django.db import transaction

from dura import AsyncContext, Context, Step, TaskFailed
from dura.contrib.django import DuraBackend, DuraTask, get_app
from dura.testing import Sandbox

pytestmark = pytest.mark.django_db

own = import_module("django.tasks") if django.VERSION >= (6,) else django_tasks

SIGNALS = ("task_enqueued", "task_started", "task_finished")


def exceptions_of(package: Any) -> Any:
    return import_module(f"{package.__name__}.exceptions")


@django_tasks.task(takes_context=True)
def old(context, fails=False):
    assert not fails
    return type(context).__module__


@django_tasks.task(takes_context=True)
async def old_async(context, fails=False):
    assert not fails
    return type(context).__module__


@own.task(takes_context=True)
def new(context, fails=False):
    assert not fails
    return type(context).__module__


each_task = pytest.mark.parametrize(
    ("package", "task"), [(django_tasks, old), (django_tasks, old_async), (own, new)]
)


@pytest.fixture
def heard() -> Iterator[dict[Any, list[Any]]]:
    """The signals that each package has sent, with their results."""
    found: dict[Any, list[Any]] = {own: [], django_tasks: []}
    connected = []
    for package, calls in found.items():
        for name in SIGNALS:

            def receive(sender, task_result, calls=calls, name=name, **_):
                calls.append((name, sender, task_result))

            signal = getattr(import_module(f"{package.__name__}.signals"), name)
            signal.connect(receive)
            connected.append((signal, receive))
    yield found
    for signal, receive in connected:
        signal.disconnect(receive)


# --- the two packages -----------------------------------------------------------------------------------------------------


@each_task
@pytest.mark.parametrize("fails", [False, True])
def test_signals_carry_the_classes_of_their_package(
    dura_sandbox: Sandbox, heard: dict[Any, list[Any]], package: Any, task: Any, fails: bool
) -> None:
    task.enqueue(fails)
    dura_sandbox.drain()

    for sending, calls in heard.items():
        assert [name for name, *_ in calls] == (list(SIGNALS) if sending in (own, package) else [])
        statuses = ("READY", "RUNNING", "FAILED" if fails else "SUCCESSFUL")
        for (_, sender, result), status in zip(calls, statuses, strict=False):
            assert (sender, type(result).__base__) == (DuraBackend, sending.TaskResult)
            assert result.status is sending.TaskResultStatus[status]
        if calls:
            assert [type(each) for each in calls[-1][2].errors] == [sending.base.TaskError] * fails


@each_task
def test_a_worker_gives_a_task_the_context_and_signals_of_its_package(
    heard: dict[Any, list[Any]], package: Any, task: Any
) -> None:
    result = task.using(priority=3).enqueue()
    with get_app().workers():
        task.dura.handle(result.id).result(60)
    result.refresh()

    assert isinstance(result.task, DuraTask)
    assert type(result) is type(task.get_result(result.id))
    assert isinstance(result, package.TaskResult)
    assert result.status is package.TaskResultStatus.SUCCESSFUL
    assert result.return_value == package.TaskContext.__module__
    assert [name for name, *_ in heard[package]] == list(SIGNALS)


@each_task
def test_exceptions_are_those_of_the_tasks_package_and_of_django(package: Any, task: Any) -> None:
    other = get_app().tasks[one_step.module_path].options(delay="1d").spawn().task_id
    for errors in (exceptions_of(package), exceptions_of(own)):
        with pytest.raises(errors.TaskResultDoesNotExist) as missing:
            task.get_result("0" * 32)
        assert type(pickle.loads(pickle.dumps(missing.value))) is missing.type
        with pytest.raises(errors.TaskResultDoesNotExist):
            asyncio.run(package.default_task_backend.aget_result("0" * 32))
        with pytest.raises(errors.TaskResultMismatch):
            task.get_result(other)
        with pytest.raises(errors.TaskResultMismatch):
            asyncio.run(task.aget_result(other))
        invalid = getattr(errors, "InvalidTask", None) or errors.InvalidTaskError
        with pytest.raises(invalid, match="nowhere"):
            task.using(queue_name="nowhere")
        with pytest.raises(invalid, match="module level"):
            package.task(lambda: None)
    errors = exceptions_of(package)
    with pytest.raises(getattr(errors, "InvalidTaskBackend", None) or errors.InvalidTaskBackendError):
        task.using(backend="nowhere")


def plain(): ...


@pytest.mark.parametrize("package", [django_tasks, own])
def test_a_wrong_option_of_dura_is_an_invalid_task(settings: Any, package: Any) -> None:
    settings.TASKS = {"default": settings.TASKS["default"] | {"OPTIONS": {"defaults": {"attempts": 0}}}}
    with pytest.raises(exceptions_of(package).TaskException, match="attempts"):
        package.task(plain)


def test_a_test_can_give_a_task_of_the_backport_its_dummy_backend(settings: Any) -> None:
    settings.TASKS = {"default": {"BACKEND": "django_tasks.backends.dummy.DummyBackend"}}
    result = old.enqueue()
    assert [each.id for each in django_tasks.default_task_backend.results] == [result.id]


def test_a_task_of_another_backend_keeps_its_package(settings: Any, heard: dict[Any, list[Any]]) -> None:
    settings.TASKS = settings.TASKS | {"dummy": {"BACKEND": "django_tasks.backends.dummy.DummyBackend"}}
    moved = django_tasks.task(backend="dummy")(elsewhere).using(backend="default", priority=1)
    with Sandbox():
        assert isinstance(moved.enqueue(), django_tasks.TaskResult)
    assert [name for name, *_ in heard[django_tasks]] == ["task_enqueued"]


def elsewhere(): ...


# --- typed arguments ------------------------------------------------------------------------------------------------------


@dataclass
class Line:
    price: Decimal


@get_app().task
def typed(order: UUID, due: datetime, total: Decimal, line: Line) -> str:
    return repr((order, due, total, line))


ARGUMENTS = UUID(int=7), datetime(2030, 1, 2, tzinfo=UTC), Decimal("1.10"), Line(Decimal("0.10"))


@pytest.mark.parametrize("value", ARGUMENTS)
def test_enqueue_refuses_a_typed_argument_and_names_what_works(value: object) -> None:
    with pytest.raises(TypeError, match=r"@get_app\(\)\.task"):
        new.enqueue(value)


def test_a_task_of_the_app_gets_typed_arguments_and_joins_transactions(dura_sandbox: Sandbox) -> None:
    with transaction.atomic():
        typed.spawn(*ARGUMENTS)
        transaction.set_rollback(True)
    assert typed.spawn(*ARGUMENTS).result() == repr(ARGUMENTS)
    assert sum(get_app().engine.task_counts_by_state().values()) == 1


# --- a limit of the running time ------------------------------------------------------------------------------------------

WORK = Step("work", timeout=0.05, attempts=1)
released = Event()


@own.task
def one_step(ctx: Context):
    ctx.step(WORK, lambda: released.wait(60))


@own.task
async def one_async_step(ctx: AsyncContext):
    await ctx.step(WORK, asyncio.sleep, 60)


@pytest.mark.parametrize(
    "task",
    [one_step.dura, one_async_step.dura, get_app().task(one_step.func), get_app().task(one_async_step.func)],
)
def test_one_step_limits_the_running_time_of_a_task(task: Any) -> None:
    released.clear()
    with get_app().workers():
        try:
            with pytest.raises(TaskFailed, match="StepTimeout"):
                task.spawn().result(60)
        finally:
            released.set()


@own.task
def quick(ctx: Context):
    return ctx.step(Step("work", timeout="1h", attempts=1), lambda: "done")


def test_that_limit_does_not_count_the_wait(dura_sandbox: Sandbox) -> None:
    handle = quick.dura.options(delay="1d").spawn()
    dura_sandbox.advance(days=2)
    assert handle.result() == "done"
