"""Runs under pytest-django."""

import copy
from datetime import timedelta
from uuid import UUID

import pytest
from django.db import transaction
from django.utils import timezone
from shop import tasks
from shop.models import Note

from dura import Context, Every, InvalidValue, Limit, TaskCancelledError
from dura.contrib.django import get_app
from dura.contrib.django.framework import InvalidTask, exceptions, signals, task_backends

pytestmark = pytest.mark.django_db

_ = get_app().engine  # Opens the real store before the tests begin.


def texts():
    return sorted(Note.objects.values_list("text", flat=True))


def value(result):
    result.refresh()
    return result.return_value


def test_without_a_sandbox_a_task_is_enqueued_and_nothing_runs_it():
    result = tasks.write.enqueue("never")
    result.refresh()
    assert result.status == "READY"


def test_a_sandbox_runs_what_was_enqueued_in_it_and_not_rolled_back(dura_sandbox):
    with transaction.atomic():
        tasks.write.enqueue("dropped").refresh()
        transaction.set_rollback(True)
    result = tasks.write.enqueue("kept")
    assert dura_sandbox.drain() == 1
    assert texts() == ["kept"]
    assert value(result)


@pytest.mark.django_db(transaction=True)
def test_an_async_task_uses_the_orm(dura_sandbox):
    Note.objects.create()
    result = tasks.count.enqueue()
    dura_sandbox.drain()
    assert value(result) == 1


@pytest.mark.parametrize(
    ("args", "kwargs"),
    [
        ([], {}),
        (["no int"], {"second": 2}),
        ([], {"second": 2}),
        ([1, 2, 3], {"flag": True, "more": 1, "x": [1]}),
    ],
)
def test_a_result_has_the_arguments_as_they_were_passed(dura_sandbox, args, kwargs):
    task = tasks.echo.using(priority=-5, queue_name="mail")
    result = task.enqueue(*args, **kwargs)
    assert (result.task, result.args, result.kwargs) == (task, args, kwargs)
    assert result == task.get_result(result.id)


def test_a_result_is_found_by_the_id_from_a_uuid_field(dura_sandbox):
    result = tasks.count.enqueue()
    for given in (UUID(result.id), str(UUID(result.id))):
        assert tasks.count.get_result(given).id == result.id


def test_values_make_a_round_trip_through_json(dura_sandbox):
    result = tasks.echo.enqueue((1, 2), {3: b"four"})
    dura_sandbox.drain()
    assert value(result) == [[1, 2], {"3": "four"}, [], False, {}]
    with pytest.raises(TypeError, match="Unsupported type"):
        tasks.echo.enqueue(Note())
    with pytest.raises(TypeError, match="missing a required argument: 'text'"):
        tasks.write.enqueue()


def test_a_task_has_one_attempt_and_its_exception_is_logged(dura_sandbox, caplog):
    result = tasks.fail.enqueue()
    dura_sandbox.advance(days=1)
    result.refresh()
    assert (result.status, result.attempts) == ("FAILED", 1)
    assert result.errors[0].traceback.endswith("OutOfStockError: no tea\n")
    assert [each.exc_info[0] for each in caplog.records if "state=FAILED" in each.message] == [
        tasks.OutOfStockError
    ]


def test_without_repeat_spawns_further_attempts_do_not_enqueue_again(dura_sandbox):
    result = tasks.flaky.enqueue()
    dura_sandbox.drain()
    result.refresh()
    assert (result.status, result.attempts) == ("READY", 1)
    dura_sandbox.advance(hours=1)
    assert value(result) == result.id
    assert (result.attempts, len(result.errors), texts()) == (3, 2, ["a", "a", "b"])


def test_steps_questions_limits_and_cancelling(dura_sandbox):
    first, second = tasks.review.enqueue("draft"), tasks.review.enqueue("draft")
    dura_sandbox.drain()
    assert [tasks.review.get_result(each.id).status for each in (first, second)] == ["RUNNING", "READY"]
    tasks.review.dura.handle(second.id).cancel()
    get_app().answer(first.id, True)
    dura_sandbox.drain()
    assert (value(first), first.attempts, texts()) == (True, 1, ["draft"])
    second.refresh()
    assert (second.status, second.errors[-1].exception_class) == ("FAILED", TaskCancelledError)


def test_the_clock_of_the_sandbox_drives_delays_sleeps_rates_and_debouncing(dura_sandbox):
    later = tasks.echo.using(run_after=timezone.now() + timedelta(hours=1))
    results = [later.enqueue(), tasks.nap.enqueue(), tasks.call_api.enqueue(), tasks.call_api.enqueue()]
    assert results[0].task == later
    results += [tasks.index.enqueue("home", version) for version in (1, 2)]
    dura_sandbox.drain()
    assert sum(each.task.get_result(each.id).is_finished for each in results) == 1
    dura_sandbox.advance(hours=1)
    assert [value(each) for each in results[1:]] == ["rested", None, None, 2, 2]
    assert value(results[0])


@pytest.mark.parametrize("hours", [None, 1, 5])
@pytest.mark.parametrize(("priority", "shown"), [(7, 7), (500, 100)])
def test_a_result_has_the_time_and_the_priority_to_which_its_task_was_moved(
    dura_sandbox, hours, priority, shown
):
    result = tasks.echo.using(run_after=hours and timezone.now() + timedelta(hours=hours)).enqueue()
    moved = get_app().engine.now() + timedelta(hours=3)
    get_app().engine.reschedule_task(result.id, delay=moved, priority=priority)
    for status in ("READY", "SUCCESSFUL"):
        result.refresh()
        assert (result.status, result.task.run_after, result.task.priority) == (status, moved, shown)
        assert copy.copy(result) == result == tasks.echo.get_result(result.id)
        dura_sandbox.advance(hours=4)


def test_a_schedule_runs_a_task_of_django(dura_sandbox, monkeypatch):
    monkeypatch.setattr(app := get_app(), "schedules", {})
    app.schedule("hourly", Every(3600), tasks.write.dura, "tick")
    dura_sandbox.add(app)
    dura_sandbox.advance(hours=2)
    assert texts() == ["tick", "tick"]


def test_a_receiver_that_fails_after_the_end_changes_nothing(dura_sandbox):
    def receiver(**_):
        raise RuntimeError

    signals.task_finished.connect(receiver)
    result = tasks.write.enqueue("once")
    dura_sandbox.advance(hours=1)
    signals.task_finished.disconnect(receiver)
    assert value(result)
    assert texts() == ["once"]


def test_only_tasks_of_django_have_results(dura_sandbox):
    native = tasks.native.spawn(1)
    removed = get_app().engine.spawn_task(name="shop.tasks.removed", params={})
    assert native.result() == 1
    for task_id in (native.task_id, removed.task_id, "", "\0", 123):
        with pytest.raises(exceptions.TaskResultDoesNotExist):
            task_backends["default"].get_result(task_id)


def plain(ctx: dict):
    pass


def both(context: Context):
    pass


def test_wrong_definitions_are_refused():
    with pytest.raises(InvalidTask, match="not a parameter"):
        tasks.task(limit=Limit("{nothing}"))(plain)
    with pytest.raises(InvalidTask, match="Remove takes_context"):
        tasks.task(takes_context=True)(both)
    assert tasks.task(plain).enqueue({}).args == [{}]
    with pytest.raises(InvalidTask, match="with different options"):
        tasks.task(attempts=2)(plain)


def test_dura_takes_djangos_tasks_and_children_describe_their_own_calls(dura_sandbox):
    assert dura_sandbox.check_replay(tasks.family, 1).result()[1][0] == 1
    parent = tasks.family.enqueue(2)
    dura_sandbox.drain()
    child = tasks.echo.get_result(value(parent)[0])
    assert (child.args, child.kwargs["first"]) == ([], 2)
    with pytest.raises(InvalidValue, match="check_replay needs a task"):
        dura_sandbox.check_replay(tasks.echo.func)


def test_a_task_of_django_gets_notices(dura_sandbox, monkeypatch):
    monkeypatch.setattr(get_app(), "_notices", {})
    assert get_app().on_failure(tasks.tell) is tasks.tell
    tasks.fail.enqueue()
    dura_sandbox.drain()
    assert texts() == ["no tea"]
