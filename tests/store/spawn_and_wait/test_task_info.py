"""`full_info`: a task with its parameters, times and attempts."""

import json
import logging
from functools import partial
from pkgutil import resolve_name
from typing import Any

import pytest

from dura import DurableEngine, TaskNotFound
from dura.records import FullTaskInfo
from dura.store.queries.task_info import MAX_RUNS, full_info
from dura.workers.run_handler import process_task

pytestmark = [pytest.mark.core, pytest.mark.server]


class Order:
    class MissingError(json.JSONDecodeError): ...


def info_of(engine: DurableEngine, task_id: str) -> FullTaskInfo:
    return engine.database.read(partial(full_info, task_id=task_id))


def execute(engine: DurableEngine, outcome: Any) -> None:
    def handler(*_: object) -> Any:
        if isinstance(outcome, BaseException):
            raise outcome
        return outcome

    task = engine.claim_task(worker_id="w1")
    assert task is not None
    process_task(engine, handlers={"job": handler}, task=task)


def test_info_follows_a_task_from_its_spawn_to_its_end(engine: DurableEngine) -> None:
    params, now = {"text": "x" * 300_000}, engine.now()
    task_id = engine.spawn_task(name="job", params=params, queue="default", priority=7).task_id
    info = info_of(engine, task_id)
    assert (info.name, info.queue, info.priority, info.params, info.meta) == ("job", "default", 7, params, {})
    assert (info.enqueued_at, info.available_at, info.started_at, info.ended_at) == (now, now, None, None)
    assert [(run.state, run.worker_id, run.started_at) for run in info.runs] == [("pending", None, None)]

    execute(engine, KeyError("sku"))
    execute(engine, [1])
    info = info_of(engine, task_id)
    assert (info.state, info.attempts, info.result, info.params) == ("completed", 2, [1], params)
    assert (info.started_at, info.ended_at, info.failure_reason) == (now, now, None)
    first, second = info.runs
    assert (first.attempt, first.state, first.worker_id, first.ended_at) == (1, "failed", "w1", now)
    assert (first.error_class, first.error_message) == ("builtins.KeyError", "'sku'")
    assert "raise outcome" in str(first.traceback)
    assert (second.state, second.ended_at, second.error_class) == ("completed", now, None)


def test_cancelled_attempt_has_an_end(engine: DurableEngine) -> None:
    task_id = engine.spawn_task(name="job", params=None).task_id
    engine.cancel_task(task_id)
    assert [(run.state, run.ended_at) for run in info_of(engine, task_id).runs] == [
        ("cancelled", engine.now())
    ]


def test_unknown_task_is_not_found(engine: DurableEngine) -> None:
    with pytest.raises(TaskNotFound):
        info_of(engine, "nothing")


def test_error_class_can_be_imported(engine: DurableEngine) -> None:
    class LocalError(LookupError): ...

    task_id = engine.spawn_task(name="job", params=None, max_attempts=4).task_id
    for error in (
        json.JSONDecodeError("no", "", 0),
        Order.MissingError("no", "", 0),
        LocalError(),
        SystemExit(1),
    ):
        execute(engine, error)
    found = [resolve_name(str(run.error_class)) for run in info_of(engine, task_id).runs]
    assert found == [json.JSONDecodeError, json.JSONDecodeError, LookupError, SystemExit]


@pytest.mark.parametrize(
    ("reason", "error_class", "message"),
    [
        ({"type": "HTTPError", "message": "503"}, "builtins.Exception", "503"),
        ({"type": "HTTPError", "message": "503", "step": "get"}, "dura.errors.StepFailed", "503"),
        ({"type": "GiveUp", "message": "no"}, "dura.errors.GiveUp", "no"),
        ({"type": "print", "message": 3}, "builtins.Exception", '{"type": "print", "message": 3}'),
        ("out of stock", "builtins.Exception", "out of stock"),
    ],
)
def test_reason_without_a_class_gets_one_that_fits(
    engine: DurableEngine, reason: Any, error_class: str, message: str
) -> None:
    ref = engine.spawn_task(name="job", params=None, max_attempts=1)
    engine.claim_task(worker_id="w1")
    engine.fail_run(run_id=ref.run_id, reason=reason)
    info = info_of(engine, ref.task_id)
    assert (info.failure_reason, info.runs[0].error_class, info.runs[0].error_message) == (
        reason,
        error_class,
        message,
    )


def test_only_the_latest_attempts_are_listed(engine: DurableEngine) -> None:
    task_id = engine.spawn_task(name="job", params=None, max_attempts=1000).task_id
    for _ in range(MAX_RUNS + 1):
        execute(engine, ValueError())
    assert [run.attempt for run in info_of(engine, task_id).runs] == list(range(3, MAX_RUNS + 3))


def test_only_the_last_failure_of_a_handler_is_logged_as_an_error(
    engine: DurableEngine, caplog: pytest.LogCaptureFixture
) -> None:
    engine.spawn_task(name="job", params=None, max_attempts=2)
    execute(engine, ValueError())
    execute(engine, ValueError())
    assert [record.levelno for record in caplog.records if record.exc_info] == [
        logging.WARNING,
        logging.ERROR,
    ]
