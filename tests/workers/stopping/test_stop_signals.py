"""Signals that stop a pool are counted, and end its wait, whatever the main thread was doing."""

import asyncio
import os
import signal
import threading
from pathlib import Path
from types import FrameType, SimpleNamespace

import pytest

from dura import ClaimedTask, DurableEngine, run_workers
from dura.base.system.processes.signals import DRAIN_SIGNALS
from dura.workers.processes.stop_signals import SignalCounter
from support.processes.waiting import wait_until
from support.stores.stores import Address

pytestmark = pytest.mark.windows

HANG = 30.0


def rests(thread: int) -> bool:
    """Whether the thread with this native id sleeps, as often as one looks: it waits for more than for the interpreter."""
    stat = Path(f"/proc/self/task/{thread}/stat")
    return all(stat.read_text().rpartition(")")[2].split()[0] == "S" for _ in range(50))


@pytest.mark.posix(reason="Windows has no SIGUSR1, and no signals to threads")
def test_an_application_that_catches_signals_itself_can_stop_a_pool_that_waits(path: Address) -> None:
    stop, main = threading.Event(), threading.get_native_id()

    def stopped(number: int, frame: FrameType | None) -> None:
        stop.set()

    def interrupt() -> None:
        wait_until(worked.is_set)
        wait_until(lambda: rests(main))
        signal.pthread_kill(threading.get_ident(), signal.SIGUSR1)
        if not stop.wait(HANG):
            hung.set()
            stop.set()

    engine = DurableEngine(path)
    engine.spawn_task(name="work", params=None)
    hung, worked = threading.Event(), threading.Event()
    before = signal.signal(signal.SIGUSR1, stopped)
    thread = threading.Thread(target=interrupt)
    thread.start()
    try:
        run_workers(
            engine,
            handlers={"work": lambda engine, task: worked.set()},
            worker_count=1,
            handle_signals=False,
            stop_event=stop,
        )
    finally:
        thread.join()
        signal.signal(signal.SIGUSR1, before)
    assert not hung.is_set()


def test_a_stop_event_that_is_set_is_not_set_again_where_signals_are_handled(path: Address) -> None:
    """An application's second SIGTERM would find the event's lock held by the thread that its handler interrupts."""

    class Watched(threading.Event):
        def set(self) -> None:
            assert not self.is_set()
            super().set()

    stop = Watched()
    stop.set()
    run_workers(DurableEngine(path), handlers={}, worker_count=1, handle_signals=False, stop_event=stop)


@pytest.mark.posix(reason="event loops on Windows take no signal handlers")
def test_signals_during_a_pool_reach_the_event_loop_around_it(
    path: Address,
) -> None:
    called: list[str] = []

    def work(engine: DurableEngine, task: ClaimedTask) -> None:
        os.kill(os.getpid(), signal.SIGUSR1)
        os.kill(os.getpid(), signal.SIGTERM)

    async def main() -> None:
        loop = asyncio.get_running_loop()
        loop.add_signal_handler(signal.SIGUSR1, called.append, "its own")
        run_workers(engine, handlers={"work": work}, worker_count=1)
        await asyncio.to_thread(wait_until, lambda: called)

    engine = DurableEngine(path)
    engine.spawn_task(name="work", params=None)
    asyncio.run(main())
    assert called == ["its own"]


@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM])
@pytest.mark.posix(reason="Windows has no fork")
def test_a_signal_to_a_forked_child_does_there_what_it_did_before_the_pool(number: signal.Signals) -> None:
    earlier = signal.signal(number, lambda *_: os._exit(7))
    try:
        signals = SignalCounter()
        with signals.catching():
            child = os.fork()
            if child == 0:
                os.kill(os.getpid(), number)
                os._exit(1)
            assert os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]) == 7
            assert signals.poll_count() == 0
    finally:
        signal.signal(number, earlier)


@pytest.mark.posix(reason="Windows has no fork")
def test_a_forked_child_can_be_ended_from_its_first_moment_on() -> None:
    """Python forgets, in the child, the signals of before it has tidied up there: one in six that follows the fork at once."""
    signals = SignalCounter()
    with signals.catching():
        for _ in range(40):
            child = os.fork()
            if child == 0:
                signal.alarm(30)
                signal.pause()
                os._exit(1)
            os.kill(child, signal.SIGTERM)
            assert os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]) == -signal.SIGTERM
    assert signals.poll_count() == 0


@pytest.mark.posix(reason="Windows has no fork")
def test_a_process_that_forks_while_a_pool_runs_catches_signals_as_before() -> None:
    signals = SignalCounter()
    with signals.catching():
        mask = signal.pthread_sigmask(signal.SIG_BLOCK, ())
        child = os.fork()
        if child == 0:
            os._exit(0)
        os.waitpid(child, 0)
        assert signal.pthread_sigmask(signal.SIG_BLOCK, ()) == mask
        signal.raise_signal(signal.SIGTERM)
        assert signals.poll_count() == 1


@pytest.mark.parametrize("number", DRAIN_SIGNALS)
def test_each_stop_signal_lets_the_running_task_finish(store: DurableEngine, number: signal.Signals) -> None:
    """On Windows, Ctrl-Break is one of them."""
    stop = threading.Event()

    def work(engine: DurableEngine, task: ClaimedTask) -> None:
        signal.raise_signal(number)
        assert stop.wait(HANG)

    for _ in range(2):
        store.spawn_task(name="work", params=None)
    run_workers(store, handlers={"work": work}, worker_count=1, stop_event=stop, shutdown_grace_secs=HANG)
    assert store.task_counts_by_state() == {"completed": 1, "pending": 1}


@pytest.mark.parametrize(
    ("events", "counted"),
    [
        ("SIGTERM SIGTERM", 1),
        ("SIGTERM 0.15 SIGTERM", 1),
        ("SIGTERM 0.15 SIGTERM 0.15 SIGTERM", 2),
        ("SIGTERM drain SIGTERM", 2),
        ("SIGINT SIGINT", 2),
        ("SIGINT SIGTERM", 2),
        ("SIGTERM SIGINT", 2),
    ],
)
def test_only_the_echo_of_a_sigterm_is_not_a_second_signal(events, counted, monkeypatch):
    seconds = [1.0]
    clock = SimpleNamespace(monotonic=lambda: sum(seconds), sleep=seconds.append)
    monkeypatch.setattr("dura.workers.processes.stop_signals.time", clock)
    signals = SignalCounter()
    with signals.catching():
        for event in events.split():
            if event == "drain":
                assert signals.poll_count() == 1
            elif event.startswith("SIG"):
                signal.raise_signal(signal.Signals[event])
            else:
                clock.sleep(float(event))
    assert signals.poll_count() == counted
