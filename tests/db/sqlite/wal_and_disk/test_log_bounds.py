"""dura's own log stays short when an error lasts, or is huge."""

from types import SimpleNamespace

import pytest

from dura.base.log import logger_of
from dura.workers.pool_state import PoolState
from dura.workers.worker import Worker


def test_a_worker_logs_a_full_disk_once_each_time_that_it_fills(engine, caplog):
    turns, calls = [], []

    def allow(pages):
        engine.database.write(lambda tx: tx.execute(f"PRAGMA max_page_count={pages}").fetchall())

    def fill(engine, task):
        calls.append(task.task_id)
        turns.clear()
        allow(1)
        return "x" * 500_000

    def beat():
        turns.append(None)
        if len(turns) == 20:
            allow(1_000_000)
            if len(calls) == 2:
                options.stop_event.set()

    spawned = [engine.spawn_task(name="fill", params={}).task_id for _ in range(2)]
    options = PoolState(
        engine=engine, handlers={"fill": fill}, heartbeat=SimpleNamespace(beat=beat), poll_interval=0.001
    )
    Worker(options, worker_id="worker", max_priority=None).work()
    assert [engine.get_task(each).state for each in spawned] == ["completed"] * 2
    assert ["is full" in str(each.exc_info[1]) for each in caplog.records if each.exc_info] == [True] * 2


def test_a_huge_error_is_cut_and_keeps_the_rest_of_its_chain(caplog):
    error = OSError("the last error")
    error.__cause__ = ValueError("\x1b" * 2_000_000 + " password=hunter2")
    logger_of("dura.app").error("failed: %s", error.__cause__, exc_info=error)
    assert len(caplog.text) < 200_000
    assert caplog.text.count("(cut from 20000") == 2
    assert caplog.text.endswith("\nOSError: the last error\n")
    assert "\x1b" not in caplog.text
    assert caplog.records[0].exc_info is None, "a handler could read the secret there"


@pytest.mark.parametrize("cut", [20_000, 24_000])
def test_a_cut_in_a_url_does_not_show_its_password(caplog, cut):
    logger_of("dura.app").error("%s", " postgres://app:hunter2".rjust(cut, "!") + "@db/shop " + "!" * 30_000)
    assert "cut from" in caplog.text
    assert "hunt" not in caplog.text
