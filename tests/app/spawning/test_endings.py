"""A program can wait for tasks after Ctrl-C has interrupted an earlier wait, and in a child that it has forked."""

from __future__ import annotations

import os
import threading

import pytest

from dura import Dura
from dura.app.endings import Endings
from support.interrupting import Interrupted
from support.stores import Address


# Python only reports an interrupt in what it calls when a thread is freed.
@pytest.mark.filterwarnings("ignore::pytest.PytestUnraisableExceptionWarning")
def test_a_wait_that_is_interrupted_anywhere_prevents_no_later_one(path: Address) -> None:
    app = Dura(path)
    app.emit("unrelated")
    point, made = 1, Interrupted(int)
    while not made.points_left:
        endings = Endings(app.engine)
        made = Interrupted(lambda endings=endings: endings.future("interrupted"), point)  # type: ignore[misc]
        # A task that does not exist counts as ended.
        assert endings.future("next").result(60) is None, made.where
        point += 1
    assert point > 10


@pytest.mark.posix(reason="Windows has no fork")
def test_a_child_that_is_forked_while_the_store_is_watched_can_wait(path: Address) -> None:
    app = Dura(path)
    endings = Endings(app.engine)
    endings.future("first").result(60)
    with endings._lock:
        child = os.fork()
        if child == 0:
            threading.Timer(60, os._exit, (1,)).start()
            os._exit(0 if endings.future("next").result(60) is None else 2)
    assert os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]) == 0
