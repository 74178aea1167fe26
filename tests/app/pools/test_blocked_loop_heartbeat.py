"""The heartbeat of a pool whose event loop is blocked."""

import threading

import pytest

from dura import Dura, Heartbeat
from dura.workers.aio import blocked_loop_watch
from dura.workers.worker import Worker
from support.processes.waiting import wait_until


class Turns(Heartbeat):
    """Records for each finished turn of a worker's loop whether the worker has beaten in it."""

    def __init__(self) -> None:
        super().__init__()
        self.beaten: list[bool] = []
        self._has_beaten = False

    def beat(self) -> None:
        self._has_beaten = True

    def end_turn(self) -> None:
        self.beaten.append(self._has_beaten)
        self._has_beaten = False


@pytest.mark.parametrize("has_ordinary_task", [False, True])
def test_heartbeat_stops_with_the_loop_only_if_all_tasks_are_async(
    path, monkeypatch, caplog, has_ordinary_task
):
    app, heartbeat, release = Dura(path), Turns(), threading.Event()
    claim_and_run = Worker._claim_and_run

    def turn(worker: Worker) -> None:
        heartbeat.end_turn()
        claim_and_run(worker)

    def beats_after_more_turns() -> bool:
        wanted = len(heartbeat.beaten) + 3

        def is_done() -> bool:
            for signal in app.engine.database.work_signals:
                signal.notify()  # An idle worker takes a turn only now and then.
            return len(heartbeat.beaten) >= wanted

        wait_until(is_done)
        return heartbeat.beaten[-1]

    monkeypatch.setattr(Worker, "_claim_and_run", turn)
    monkeypatch.setattr(blocked_loop_watch, "_BLOCKED_SECONDS", 0.0)
    is_blocked = threading.Event()

    @app.task
    async def fetch() -> None:
        is_blocked.set()
        release.wait(600)  # As a synchronous client without a timeout does.

    if has_ordinary_task:
        app.task(name="mail")(lambda: None)

    with app.workers(1, heartbeat=heartbeat):
        try:
            handle = fetch.spawn()
            wait_until(is_blocked.is_set)
            if has_ordinary_task:
                wait_until(lambda: "has been blocked" in caplog.text)
                assert beats_after_more_turns()
            else:
                wait_until(lambda: not beats_after_more_turns())
                assert not beats_after_more_turns()
        finally:
            release.set()
        handle.result(60)
        wait_until(beats_after_more_turns)
    app.engine.close()
