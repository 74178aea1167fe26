"""One program, written on `DurableEngine` and on `Dura`, whose real pool moves only when a test lets it.

`load` imports its chunks, retries `upload` once, and waits for an approval. Its step `publish` then fails for
good, and succeeds after a requeue. `expense` waits for an approval that never comes.
"""

import threading
from contextlib import contextmanager
from functools import partial

from dura import Context, Dura, RetryStrategy, Step, run_workers
from dura.workers.background.job_runner import Runner
from support.processes.waiting import wait_until

CHUNKS = [f"chunk {number}" for number in range(1, 8)]
APPROVAL = "approved:users"
TIMEOUT = 7_200
RETRY = RetryStrategy(kind="fixed", base_seconds=45, jitter_factor=0)

_REPORTS = ("slow steps", "journals", "registration")


class Story:
    """The functions of the steps, and the gates in and after them."""

    def __init__(self, engine, monkeypatch):
        self.engine = engine
        self.began_at = engine.now()
        self.executed = []
        self.names_steps_early = False
        """Whether the pool stores the name of a step after a second, and not only with its stack."""
        self._failed = set()
        self.load = self.expense = ""
        self._turns = {}
        self._gate, self._waits_at, self._is_open = threading.Semaphore(0), None, False
        # The test runs the pool's periodic jobs, so nothing writes to the store while it looks at the screen.
        monkeypatch.setattr(Runner, "add", lambda _, name, turn: self._turns.update({name: turn}))

    def begin(self, spawn):
        """Let `expense` reach its wait, and `load` its first step."""
        self.expense = spawn("expense", {"id": 100, "amount": 250})
        self.wait_for(self.expense, "sleeping")
        self.load = spawn("load", {"file": "users.csv"})
        wait_until(lambda: self._waits_at and self._turns.keys() >= set(_REPORTS))
        self.report()

    def go_to(self, gate):
        """Let `load` run to its next gate, which has this name."""
        self._gate.release()
        wait_until(lambda: self._waits_at == gate)

    def open_gates(self):
        self._is_open = True
        self._gate.release()

    def report(self):
        """Let the pool store what it stores once a second."""
        for name in _REPORTS:
            self._turns[name]()

    def wait_for(self, task_id, state):
        wait_until(lambda: self.engine.get_task(task_id).state == state)

    def stop_at(self, gate):
        if not self._is_open:
            self._waits_at = gate
            self._gate.acquire()

    def chunk(self, name):
        self.executed.append(name)
        self.stop_at(f"in {name}")
        self.engine.set_state(namespace="imports", key="cursor", value=name)
        return 500

    def fail_once(self, name):
        self.executed.append(name)
        if name not in self._failed:
            self._failed.add(name)
            raise OSError("refused")


@contextmanager
def on_engine(story):
    def wait(engine, task, event):
        ids = {"run_id": task.run_id, "task_id": task.task_id}
        return engine.wait_for_event(
            **ids, step_name="approval", event_name=event, timeout_secs=TIMEOUT, on_timeout="too late"
        )

    def load(engine, task):
        step = partial(engine.checkpoint, task_id=task.task_id)
        for name in CHUNKS:
            step(step_name=name, fn=partial(story.chunk, name))
            story.stop_at(f"after {name}")
        step(step_name="upload", fn=partial(story.fail_once, "upload"))
        answer = wait(engine, task, APPROVAL)
        step(step_name="publish", fn=partial(story.fail_once, "publish"))
        return answer

    def expense(engine, task):
        return wait(engine, task, f"approved:{task.params['id']}")

    def spawn(name, params):
        options = {"queue": "office", "retry": RETRY, "max_attempts": 2}
        return story.engine.spawn_task(name=name, params=params, **options).task_id

    stop, handlers = threading.Event(), {"load": load, "expense": expense}
    work = partial(run_workers, handlers=handlers, worker_count=1, handle_signals=False, stop_event=stop)
    pool = threading.Thread(target=work, args=(story.engine,))
    pool.start()
    try:
        story.begin(spawn)
        yield
    finally:
        story.open_gates()
        stop.set()
        pool.join()


@contextmanager
def on_dura(story):
    app = Dura(story.engine.db_path)
    app.use(story.engine)
    story.names_steps_early = True

    @app.task(name="load", queue="office")
    def load(ctx: Context, file: str):
        for name in CHUNKS:
            ctx.step(name, story.chunk, name)
            story.stop_at(f"after {name}")
        ctx.step(Step("upload", retry=RETRY), story.fail_once, "upload")
        answer = ctx.wait_for_event(APPROVAL, timeout=TIMEOUT)
        ctx.step(Step("publish", attempts=1), story.fail_once, "publish")
        return answer

    @app.task(name="expense", queue="office")
    def expense(ctx: Context, id: int, amount: int):  # noqa: A002
        return ctx.wait_for_event(f"approved:{id}", timeout=TIMEOUT, default="too late")

    tasks = {"load": load, "expense": expense}
    with app.workers(1):
        try:
            story.begin(lambda name, params: tasks[name].spawn(**params).task_id)
            yield
        finally:
            story.open_gates()
