"""The workers of an application update a heartbeat."""

import asyncio
import threading

from dura import Dura, Heartbeat
from support.processes.waiting import wait_until
from support.stores.stores import Address


class Beats(Heartbeat):
    """A heartbeat that tells when it was used."""

    def __init__(self) -> None:
        super().__init__()
        self.heard = threading.Event()

    def beat(self) -> None:
        self.heard.set()


def test_workers_in_the_background_give_signs_of_life(path: Address) -> None:
    app, heartbeat = Dura(path), Beats()
    app.task(name="job")(lambda: None)
    with app.workers(heartbeat=heartbeat):
        wait_until(heartbeat.heard.is_set)


def test_workers_that_wait_for_room_for_an_async_task_give_signs_of_life(path: Address) -> None:
    app, heartbeat, release = Dura(path), Beats(), threading.Event()

    @app.task
    async def job() -> None:
        await asyncio.to_thread(release.wait, 120)

    with app.workers(1, concurrency=1, heartbeat=heartbeat):
        handles = [job.spawn(), job.spawn()]
        wait_until(lambda: [handle.status() for handle in handles] == ["running", "pending"])
        heartbeat.heard.clear()
        assert heartbeat.heard.wait(60)
        release.set()
        for handle in handles:
            handle.result(timeout=60)
