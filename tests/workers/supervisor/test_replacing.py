"""A supervised process that has gone bad is replaced, and a task waits for the call that it has abandoned in such a process."""

import json
import mmap
import os
import sys
import threading
from contextlib import contextmanager
from functools import partial
from pathlib import Path

import pytest

from dura import AsyncContext, Context, Dura, InvalidValue, RetryStrategy, Step, StepFailed
from dura.app import start_pools
from dura.base.system.processes.memory import resident_bytes
from dura.cli.entry_point import main
from dura.parsing.numbers import memory_size, parse_size
from dura.store.claims import settle_and_claim
from dura.store.claims.crash_blame import excuse_blocking
from dura.store.steps import step_attempts
from dura.store.steps.checkpoints import Holder
from dura.workers.pool import prepare_pool
from dura.workers.processes.supervisor_protocol import Supervision
from support.processes.waiting import (
    ask_to_stop,
    kill,
    wait_until,
)
from support.stores.pools import hurry
from support.stores.stores import rows
from workers.handlers.program import exists

pytestmark = pytest.mark.slow

not_on_macos = pytest.mark.skipif(sys.platform == "darwin", reason="macOS has neither /proc nor jobs")

AT_ONCE = RetryStrategy(kind="fixed", base_seconds=0)


# --- real processes ---------------------------------------------------------------------------------------------------


@pytest.fixture
def worker(store, start, ledger, monkeypatch):
    monkeypatch.setenv("BAD_FOLDER", str(ledger.folder))
    monkeypatch.setenv("BAD_STORE", store.db_path)
    monkeypatch.setenv("PYTHONPATH", str(Path(__file__).parents[2]), prepend=os.pathsep)
    (ledger.folder / "ledger").touch()
    return lambda *options: start("-m", "dura", "worker", "workers.supervisor.going_bad", *options)


def stop(program):
    ask_to_stop(program.process.pid)
    assert program.end() == 0, program.log


@not_on_macos
@pytest.mark.crash
def test_the_retry_and_the_undo_step_begin_when_the_hung_process_and_its_program_are_gone(
    worker, store, ledger
):
    task = store.spawn_task(name="film", params={}).task_id
    program = worker("--supervise", "--grace=1s")
    for times in (1, 2):
        program.wait_for(f"is being replaced: step 'convert' of task film {task} exceeded its timeout", times)
    ledger.wait_for("refund")
    wait_until(lambda: store.get_task(task).state == "failed")
    stop(program)
    assert ledger.pids("survivor") == []
    assert ledger.lines()[-1] == "refund"


@not_on_macos
@pytest.mark.crash
def test_a_process_is_replaced_whose_cancelled_function_holds_a_slot_that_is_wanted(worker, store, ledger):
    old = store.spawn_task(name="publish", params={"hangs": True}).task_id
    program = worker("--supervise", "--grace=0")
    ledger.wait_for("hangs")
    store.cancel_task(old)
    store.spawn_task(name="publish", params={"hangs": False})
    program.wait_for(f"is being replaced: the function of task publish {old}")
    ledger.wait_for("published")
    stop(program)


@not_on_macos
@pytest.mark.sqlite
def test_the_programs_of_an_async_step_end_at_its_timeout(worker, store, ledger):
    task = store.spawn_task(name="clip", params={}).task_id
    program = worker("--supervise")
    wait_until(lambda: store.get_task(task).state == "failed")
    stop(program)
    assert ledger.pids("program") != []
    assert (ledger.pids("survivor"), ledger.lines()[-1]) == ([], "refund")


@not_on_macos
@pytest.mark.sqlite
def test_a_process_whose_step_keeps_the_interpreter_lock_past_its_timeout_is_killed(worker, store):
    task = store.spawn_task(name="frozen", params={}).task_id
    program = worker("--supervise", "--grace=0")
    program.wait_for(f"step 'match' of task frozen {task} exceeded its timeout")
    wait_until(lambda: store.get_task(task).state == "failed")
    stop(program)
    assert store.get_task(task).failure_reason["type"] == "PoisonRun"


@not_on_macos
@pytest.mark.parametrize("name", ["overdue", "blocking"])
def test_a_process_is_replaced_whose_function_outlives_the_timeout_of_its_task(worker, store, ledger, name):
    task = store.spawn_task(name=name, params={}).task_id
    program = worker("--supervise", "--grace=0")
    program.wait_for(f"is being replaced: the function of task {name} {task} exceeded its timeout")
    wait_until(lambda: store.get_task(task).state == "failed")
    stop(program)
    if name == "overdue":
        assert (store.get_task(task).attempts, ledger.pids("survivor")) == (2, [])
    else:
        assert program.log.count(f"task {task} was returned to the queue unfinished") >= 2
        assert (
            "If the call blocks the event loop, make it async"
            in store.get_task(task).failure_reason["message"]
        )


@not_on_macos
def test_one_call_that_blocks_the_loop_past_its_timeout_is_no_crash(worker, store):
    task = store.spawn_task(name="hiccup", params={}).task_id
    program = worker("--supervise", "--grace=1s")
    program.wait_for(f"is being replaced: step 'fetch' of task hiccup {task} exceeded its timeout")
    wait_until(lambda: store.get_task(task).state in ("completed", "failed"))
    stop(program)
    assert store.get_task(task).state == "completed", program.log


@not_on_macos
@pytest.mark.crash
def test_a_process_that_is_too_large_hands_back_a_task_after_its_step_at_no_cost(worker, store, ledger, path):
    task = store.spawn_task(name="report", params={}).task_id
    program = worker("--max-memory=110M", "--grace=10m")
    program.wait_for("Runs that it has started, by task name: report (1)")
    ledger.go()
    wait_until(lambda: store.get_task(task).state == "completed")
    stop(program)
    assert "of memory, more than the limit of 110M" in program.log
    assert ledger.lines() == ["leaks", "sent"]
    assert rows(path, "SELECT attempt, reclaims FROM runs") == [(1, 0)]


@not_on_macos
@pytest.mark.crash
@pytest.mark.session
def test_a_task_that_never_lets_its_large_process_drain_has_crashed(worker, store, ledger):
    task = store.spawn_task(name="huge", params={}).task_id
    program = worker("--max-memory=110M", "--grace=0")
    wait_until(lambda: store.get_task(task).state == "failed")
    stop(program)
    assert store.get_task(task).failure_reason["type"] == "PoisonRun"
    assert f"a crash for these unfinished tasks: huge {task}" in program.log


@not_on_macos
@pytest.mark.crash
@pytest.mark.session
def test_a_task_is_not_blamed_for_the_leak_of_one_that_has_ended_beside_it(worker, store, ledger):
    task = store.spawn_task(name="patient", params={}).task_id
    program = worker("--max-memory=110M", "--grace=1s")
    program.wait_for(f"a crash for these unfinished tasks: patient {task}")
    ledger.go()
    wait_until(lambda: store.get_task(task).state in ("completed", "failed"))
    stop(program)
    assert store.get_task(task).state == "completed"


def outgrow_during(name, program, store, ledger, times=1):
    """Begin a long task, and then have its process replaced for the leak of another one. Returns the long task."""
    task = store.spawn_task(name=name, params={}).task_id
    ledger.wait_for("exports", times)
    store.spawn_task(name="fill", params={})
    program.wait_for("will return its tasks to the queue", times)
    return task


@not_on_macos
@pytest.mark.sqlite
def test_the_older_of_two_large_processes_finishes_its_step_and_the_younger_makes_room(worker, store, ledger):
    program = worker("--max-memory=110M", "--grace=0")
    older = outgrow_during("export_async", program, store, ledger)
    younger = outgrow_during("export", program, store, ledger, times=2)
    program.wait_for("without waiting for its running steps: another replacement process is waiting to start")
    ledger.wait_for("exports", 3)
    ledger.go()
    wait_until(lambda: {store.get_task(task).state for task in (older, younger)} == {"completed"})
    stop(program)
    assert f"a crash for these unfinished tasks: export {younger}" in program.log
    assert ledger.lines() == ["exports"] * 3


@not_on_macos
@pytest.mark.sqlite
@pytest.mark.parametrize("end", [ask_to_stop, kill])
def test_a_large_process_gives_back_its_runs_at_no_cost_when_its_pool_ends(worker, store, ledger, path, end):
    program = worker("--max-memory=110M", "--grace=0")
    task = outgrow_during("export", program, store, ledger)
    end(program.process.pid)
    program.end()
    wait_until(lambda: not exists(ledger.pids("exports")[0]))
    assert rows(path, f"SELECT state, attempt, reclaims FROM runs WHERE task_id = '{task}'") == [
        ("pending", 1, 0)
    ]


@pytest.mark.skipif(sys.platform != "linux", reason="macOS counts mapped files, and Wine is no proof")
def test_a_mapped_file_is_not_counted_as_memory(tmp_path):
    size = 64 * 2**20
    with (tmp_path / "large").open("w+b") as file:
        file.truncate(size)
        before = resident_bytes(os.getpid())
        with mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_READ) as data:
            assert not any(data[:: mmap.PAGESIZE])
            assert resident_bytes(os.getpid()) < before + size / 2


@pytest.mark.sqlite
def test_a_limit_below_the_size_at_start_is_refused_before_any_task_runs(worker, store):
    task = store.spawn_task(name="report", params={}).task_id
    program = worker("--max-memory=1M")
    assert program.end() == 2
    assert "the memory limit of 1M is too low: a worker process uses" in program.log
    assert store.get_task(task).state == "pending"


# --- sizes ------------------------------------------------------------------------------------------------------------


def test_sizes():
    sizes = ["500M", "2g", "1.5 GiB", "500MB", "64k", "1000"]
    assert list(map(parse_size, sizes)) == [500 * 2**20, 2**31, 3 * 2**29, 5 * 10**8, 2**16, 1000]
    assert list(map(memory_size, [500, 2**29, 3 * 2**19])) == ["500B", "512M", "1.5M"]


@pytest.mark.parametrize("size", [0, -1, True, "", "0M", "much", "1e9", "5X", [1]])
def test_what_is_not_a_size_is_refused(size, tmp_path):
    with pytest.raises(InvalidValue, match="max_memory must be a number of bytes"):
        Dura(tmp_path / "unused.db").run(max_memory=size)


# --- what waits for an abandoned call ---------------------------------------------------------------------------------


@pytest.fixture
def app(engine, path, monkeypatch):
    hurry(monkeypatch)
    app = Dura(path)
    app.use(engine)
    return app


class Hanging:
    """A step whose first call hangs until it is let go."""

    def __init__(self):
        self.events, self.go = [], threading.Event()

    def __call__(self):
        self.events.append("call")
        if self.events == ["call"]:
            self.go.wait(600)
            self.events.append("return")


@contextmanager
def supervised(app, hanging):
    """The pool of a supervised process, without the parent that would end it. Yields what the parent is told."""
    reports, stopped = [], threading.Event()

    def note(health):
        if list(health.abandoned) != (reports[-1] if reports else []):
            reports.append(list(health.abandoned))

    supervision = Supervision(30, note)
    options = start_pools.new_pool_state(
        app, stop_event=stopped, poll_interval=0.02, concurrency=5, supervision=supervision
    )
    thread = threading.Thread(target=prepare_pool(options, 1, handle_signals=False))
    thread.start()
    try:
        yield reports
    finally:
        hanging.go.set()
        wait_until(lambda: not options.supervision.abandoned)
        stopped.set()
        thread.join()


def wait_until_held_back(engine, path, clock):
    """Let the task be due again, until it sleeps for a second because of its abandoned call."""
    sleeping = "SELECT available_at FROM runs WHERE state = 'sleeping' AND started_at IS NOT NULL"
    clock.advance(60)
    wait_until(lambda: any(at > engine.database.now() for (at,) in rows(path, sleeping)))


def is_abandoned(path):
    return bool(rows(path, "SELECT 1 FROM dura_calls WHERE abandoned_until IS NOT NULL"))


def let_go(hanging, path):
    hanging.go.set()
    wait_until(lambda: not is_abandoned(path))


def ends(handle, clock):
    def has_ended():
        if handle.status() == "sleeping":
            clock.advance(1)
        return handle.status() in ("completed", "failed")

    wait_until(has_ended)
    return handle.status()


def define(app, what, hanging):
    """A task that calls the hanging step, and then does what has to wait for it."""
    step = Step("call", timeout=0.05, attempts=50 if "retry" in what else 1, retry=AT_ONCE)

    def plain(ctx: Context, again: bool = False) -> None:
        if again:
            ctx.step("after", hanging.events.append, "after")
        elif what == "undo":
            ctx.on_failure("after", hanging.events.append, "after")
            ctx.step(step, hanging)
        elif what == "exit":
            with ctx.on_exit("after", hanging.events.append, "after"):
                ctx.step(step, hanging)
        elif what == "restart":
            try:
                ctx.step(step, hanging)
            except StepFailed:
                ctx.restart(again=True)
        else:
            ctx.step(step, hanging)

    async def asynchronous(ctx: AsyncContext) -> None:
        if what == "async undo":
            ctx.on_failure("after", hanging.events.append, "after")
        await ctx.step(step, hanging)

    return app.task(asynchronous if "async" in what else plain, ask_before_undo=False)


@pytest.mark.session
@pytest.mark.parametrize("what", ["retry", "undo", "exit", "restart", "async retry", "async undo"])
def test_what_follows_a_timeout_waits_without_a_worker_until_the_call_returns(app, engine, path, clock, what):
    task = define(app, what, hanging := Hanging())
    other = app.task(lambda: 1, name="other")
    handle = task.spawn()
    with supervised(app, hanging) as reports:
        wait_until(lambda: hanging.events and is_abandoned(path))
        wait_until_held_back(engine, path, clock)
        assert other.spawn().result(timeout=60) == 1
        assert hanging.events == ["call"]
        assert reports[0][0][1:3] == (handle.task_id, "call")
        let_go(hanging, path)
        ends(handle, clock)
    assert hanging.events[:3] == ["call", "return", "call" if "retry" in what else "after"]


@pytest.mark.session
def test_a_requeue_waits_too(app, engine, path, clock):
    handle = define(app, "nothing", hanging := Hanging()).spawn()
    with supervised(app, hanging):
        assert ends(handle, clock) == "failed"
        wait_until(lambda: hanging.events)
        engine.requeue_task(handle.task_id)
        wait_until_held_back(engine, path, clock)
        let_go(hanging, path)
        ends(handle, clock)
    assert hanging.events == ["call", "return", "call"]


@pytest.mark.session
def test_undo_steps_wait_for_a_call_that_the_deadline_has_abandoned(app, engine, path, clock):
    hanging = Hanging()

    @app.task(deadline=10)
    def order(ctx: Context) -> None:
        ctx.step("charge", hanging)
        ctx.on_failure("refund", hanging.events.append, "refund")

    handle = order.spawn()
    with supervised(app, hanging):
        wait_until(lambda: hanging.events)
        clock.advance(11)
        wait_until(lambda: is_abandoned(path))
        wait_until_held_back(engine, path, clock)
        let_go(hanging, path)
        assert ends(handle, clock) == "failed"
    assert hanging.events == ["call", "return", "refund"]


@pytest.mark.parametrize("end", ["the supervisor says so", "the time is over"])
def test_a_pool_without_a_supervisor_waits_for_a_process_that_holds_no_lock(app, engine, path, clock, end):
    hanging = Hanging()
    hanging.go.set()
    handle = define(app, "retry", hanging).spawn()
    claimed = engine.claim_task(worker_id="host:7:worker_0")
    holder = Holder(claimed.run_id, claimed.claim_token, False)
    engine.database.write(lambda tx: step_attempts.abandon(tx, holder, "call", 3600))
    settle_and_claim.return_claim(engine.database, claimed)
    with app.workers(1):
        engine.database.write(lambda tx: step_attempts.record_death(tx, handle.task_id, "call", "host:70:"))
        wait_until_held_back(engine, path, clock)
        assert hanging.events == []
        if end == "the time is over":
            clock.advance(3600)
        else:
            engine.database.write(
                lambda tx: step_attempts.record_death(tx, handle.task_id, "call", "host:7:")
            )
        assert ends(handle, clock) == "completed"


def test_why_names_the_call_that_a_task_waits_for(store, path, capsys):
    task = store.spawn_task(
        name="film", params={}, retry=RetryStrategy(kind="fixed", base_seconds=1800)
    ).task_id
    claimed = store.claim_task(worker_id="host:7:worker_0")
    holder = Holder(claimed.run_id, claimed.claim_token, False)
    store.database.write(lambda tx: step_attempts.abandon(tx, holder, "convert", 3600))
    store.fail_run(run_id=claimed.run_id, claim_token=claimed.claim_token, reason={})
    assert main(["why", str(path), task, "--json"]) == 0
    said = json.loads(capsys.readouterr().out)
    assert said["why"][0]["cause"] == "abandoned"
    assert "waits until its timed-out step convert has returned, or process host:7 has ended" in said["text"]


def test_blocking_is_excused_twice_at_each_point_of_a_task(engine):
    engine.spawn_task(name="fetch", params={})
    task = engine.claim_task(worker_id="worker")
    excuse = partial(excuse_blocking, run_id=task.run_id, token=task.claim_token)
    for step in ("first", "second"):
        assert [engine.database.write(excuse) for _ in range(4)] == [True, True, False, False]
        engine.checkpoint(task_id=task.task_id, step_name=step, fn=int)
