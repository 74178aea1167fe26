"""A pool takes any callable as a handler, and asks it nothing that only an application's handlers can answer."""

import pickle
from functools import partial
from threading import Event
from unittest.mock import MagicMock, Mock

import pytest

from dura import Context, Dura, run_worker
from dura.workers.pool_state import PoolState
from dura.workers.processes.supervisor import partition
from dura.workers.run_handler import wrap_handler


def answer(*_):
    return 42


class Answering:
    def __call__(self, *_):
        return 42


class Forwarding:
    def __init__(self, handler):
        self.handler = handler

    def __getattr__(self, name):
        return getattr(self.handler, name)

    def __call__(self, engine, task):
        return self.handler(engine, task)


@pytest.mark.parametrize(
    "handler",
    [answer, partial(answer, 1), Answering(), Mock(return_value=42), MagicMock(return_value=42)],
    ids=["function", "partial", "object", "mock", "magic mock"],
)
def test_a_worker_runs_any_callable(engine, handler):
    stop = Event()
    task_id = engine.spawn_task(name="job", params={}).task_id
    engine.spawn_task(name="stop", params={})
    handlers = {"job": handler, "stop": lambda *_: stop.set()}
    run_worker(engine, handlers=handlers, worker_id="w", stop_event=stop)
    assert engine.get_task(task_id).result == 42


def test_a_plain_handler_is_pickled_as_it_is(engine):
    [share] = partition(PoolState(engine=engine, handlers={"job": answer}), [None], 1, 0)
    assert pickle.loads(share).handlers == {"job": answer}


def test_a_pool_follows_changes_of_its_mapping(engine):
    def change(*_):
        handlers["job"], handlers["new"] = answer, lambda *_: stop.set()
        del handlers["old"]

    handlers, stop = {"job": change, "old": answer}, Event()
    tasks = [engine.spawn_task(name=name, params=None) for name in ("job", "job", "old", "new")]
    run_worker(engine, handlers=handlers, worker_id="w", stop_event=stop)
    found = [engine.get_task(each.task_id) for each in tasks]
    assert [each.state for each in found] == ["completed", "completed", "sleeping", "completed"]
    assert found[1].result == 42


def test_an_applications_handler_declares_itself_through_a_proxy_but_not_through_a_mock(tmp_path):
    app = Dura(tmp_path / "unused.db")

    @app.task(name="job")
    def job(ctx: Context) -> None: ...

    handler = app.handlers()["job"]
    for given in (handler, Forwarding(handler)):
        wrapped = wrap_handler(given)
        assert wrapped.call is given
        assert wrapped.only_undoes
    assert wrap_handler(Mock(spec=handler)).describe is None
