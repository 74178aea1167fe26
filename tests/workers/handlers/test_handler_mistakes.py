"""Plausible mistakes in a handler of the engine end, and are logged."""

import logging
from concurrent.futures import ThreadPoolExecutor
from contextvars import Context as Variables
from threading import Event

import pytest

from dura import Context, Dura, process_task, run_workers
from dura.base.log import Once
from dura.store.steps import engine_api_steps
from support.stores.claims import claim, started

pytestmark = [pytest.mark.core, pytest.mark.server]


@pytest.fixture
def warnings(caplog, monkeypatch):
    monkeypatch.setattr(engine_api_steps, "_warned", Once())
    return lambda: [each.getMessage() for each in caplog.records if each.levelno >= logging.WARNING]


def drain(engine, handler):
    while task := engine.claim_task(worker_id="worker"):
        process_task(engine, handlers={"job": handler}, task=task)


class Rivals:
    """Idle workers, which take a run over as soon as its lease of 120 seconds has expired."""

    def __init__(self, engine, clock):
        self.engine, self.clock, self.claims = engine, clock, []

    def watch(self, seconds):
        for _ in range(seconds // 65):
            self.clock.advance(65)
            self.claims += filter(None, [Variables().run(self.engine.claim_task, worker_id="rival")])

    def finish(self, handlers):
        """Execute the latest claim until the task has ended. Returns the task, and how often it was executed."""
        self.claims.append(claim(self.engine))
        for executions in range(1, 10):
            process_task(self.engine, handlers=handlers, task=self.claims[-1])
            if (task := self.engine.get_task(self.claims[-1].task_id)).state != "running":
                return task, executions
        pytest.fail("the task never ends")


@pytest.mark.parametrize("kind", ["handler", "function"])
@pytest.mark.parametrize(
    "script", ["130", "1300", "130 step", "step 130", "130 step 130 step 130", "130 raise"]
)
def test_slow_code_outside_steps_ends_and_the_log_names_the_cure(engine, clock, warnings, script, kind):
    rivals, app = Rivals(engine, clock), Dura(engine.db_path)
    app.use(engine)

    def play(step):
        for place, word in enumerate(script.split()):
            if word == "raise":
                raise OSError("too late")
            step(str(place)) if word == "step" else rivals.watch(int(word))

    def handler(engine, task):
        play(lambda name: engine.checkpoint(task_id=task.task_id, step_name=name, fn=int))

    @app.task(name="function", attempts=1)
    def function(ctx: Context):
        play(lambda name: ctx.step(name, int))

    function.spawn() if kind == "function" else engine.spawn_task(name=kind, params=None, max_attempts=1)
    task, executions = rivals.finish({"handler": handler, **app.handlers()})
    assert task.state == ("failed" if "raise" in script else "completed")
    assert executions <= 3
    assert any("Increase `claim_timeout_secs`" in line for line in warnings())


def test_a_stall_after_an_hour_of_steps_only_doubles_the_lease(engine, clock):
    rivals, waited = Rivals(engine, clock), []

    def handler(engine, task):
        for page in range(60):
            engine.checkpoint(task_id=task.task_id, step_name=str(page), fn=lambda: rivals.watch(65))
        began = clock.moment
        while task.reclaims < 2 and rivals.claims[-1] is task:
            rivals.watch(65)
        waited.append((clock.moment - began).seconds)

    engine.spawn_task(name="job", params=None)
    rivals.finish({"job": handler})
    assert waited == [130, 260, 0]


@pytest.mark.parametrize(
    ("call", "names"),
    [("wait", "ab"), ("sleep", "ab"), ("sleep", "aa"), ("checkpoint", "ab"), ("checkpoint", "aa")],
)
def test_a_step_name_that_is_used_twice_warns_once_and_a_replay_never(engine, clock, warnings, call, names):
    def handler(engine, task):
        for name, who in zip(names, ("manager", "finance"), strict=True):
            step = {"task_id": task.task_id, "step_name": name}
            if call == "wait":
                engine.wait_for_event(**step, run_id=task.run_id, event_name=who)
            elif call == "sleep":
                engine.sleep(**step, run_id=task.run_id, seconds=1)
            else:
                engine.checkpoint(**step, fn=int)

    engine.spawn_many([{"name": "job", "params": None}] * 2)
    for who in ("nobody", "manager", "finance"):
        engine.emit_event(event_name=who, payload=True)
        clock.advance(2)
        drain(engine, handler)
    assert engine.task_counts_by_state() == {"completed": 2}
    assert ["step name 'a' twice" in line for line in warnings()] == ([True] if names == "aa" else [])


@pytest.mark.parametrize("is_cancelled", [False, True])
def test_an_error_about_another_task_is_logged_as_a_failure(engine, caplog, is_cancelled):
    def handler(engine, task):
        if is_cancelled:
            Variables().run(engine.cancel_task, task.task_id)
        engine.checkpoint(task_id=task.task_id, step_name="read", fn=lambda: engine.get_task("removed"))

    process_task(engine, handlers={"job": handler}, task=started(engine, max_attempts=1))
    logged = [(each.levelname, each.exc_info[0].__name__) for each in caplog.records if each.exc_info]
    assert logged == ([] if is_cancelled else [("ERROR", "TaskNotFound")])


def test_a_pool_on_a_thread_gets_advice_that_works(store):
    stop = Event()
    options = {"handlers": {"job": lambda *_: stop.set()}, "worker_count": 1, "stop_event": stop}
    store.spawn_task(name="job", params=None)
    with ThreadPoolExecutor(1) as thread:
        with pytest.raises(ValueError, match=r"main thread.*handle_signals=False"):
            thread.submit(run_workers, store, **options).result()
        thread.submit(run_workers, store, **options, handle_signals=False).result()
    assert store.task_counts_by_state() == {"completed": 1}
