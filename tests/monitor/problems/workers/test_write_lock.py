"""A lock that blocks writes for long is named with its holder. A short one is no alarm."""

import os
import sys

import pytest

from dura.cli import main as dura
from dura.monitor.format.cells import plain
from monitor.problems.workers import lock_watcher
from monitor.problems.workers.lock_watcher import LONG
from support.processes.waiting import wait_until
from support.stores.stores import lock_out

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="only Linux lists the locks of files")

watcher = lock_watcher.watcher


def test_a_lock_that_lasts_is_named_with_its_holder_until_it_ends(watcher, path, server):
    with lock_out(path):
        assert watcher.problems() == watcher.problems(after=10) == []
        [problem] = watcher.problems(after=LONG)
    assert problem.severity == "critical"
    holder = "session " if server else f"process {os.getpid()} ("
    assert plain(problem.text).startswith(f"the store cannot be written: {holder}")
    assert "lock" in plain(problem.text)
    wait_until(lambda: watcher.problems() == [])


def test_a_writer_that_has_the_lock_at_every_look_is_no_alarm_while_it_commits(watcher, engine, path):
    for number in range(3):
        with lock_out(path):
            assert watcher.problems(after=LONG) == []
        engine.set_state(namespace="shop", key="number", value=number)


def test_a_monitor_that_is_closed_between_its_looks_still_follows_a_lock(watcher, path):
    with lock_out(path):
        assert watcher.problems() == []
        watcher.close()
        assert len(watcher.problems(after=LONG)) == 1


def test_a_single_check_watches_a_lock_that_seems_old(watcher, path, monkeypatch, capsys):
    # Any real time is long, and none passes on the stopwatch until the check waits.
    monkeypatch.setattr("dura.records.monitor.write_faults.LONG_LOCK_SECONDS", 1e-9)
    with lock_out(path):
        assert dura(["status", str(path), "--check"]) == 2
    assert capsys.readouterr().out.startswith("CRITICAL: the store cannot be written: ")


def test_a_check_does_not_wait_for_a_young_lock(watcher, path):
    with lock_out(path):
        assert dura(["status", str(path), "--check"]) == 0
    assert watcher.elapsed == 0
