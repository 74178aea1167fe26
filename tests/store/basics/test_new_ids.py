"""Ids are sorted, valid, and never the same in a forked child."""

import os
import re
import threading
from datetime import timedelta
from uuid import uuid4

import pytest

from dura.base.clock import system_clock
from dura.base.ids import made_at, new_id, new_ids

pytestmark = pytest.mark.core


def test_ids_of_all_threads_are_different_and_each_thread_s_are_in_order() -> None:
    made: list[list[str]] = []

    def make() -> None:
        made.append([new_id() for _ in range(3_000)] + new_ids(3_000))

    threads = [threading.Thread(target=make) for _ in range(4)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    assert len({each for ids in made for each in ids}) == 24_000
    for ids in made:
        assert ids == sorted(ids)
        assert all(re.fullmatch(r"[0-9a-f]{12}7[0-9a-f]{3}[89ab][0-9a-f]{15}", each) for each in ids)


@pytest.mark.posix(reason="Windows has no fork")
def test_a_forked_child_draws_other_ids() -> None:
    reading, writing = os.pipe()
    child = os.fork()
    if child == 0:
        os.write(writing, ",".join(new_ids(50)).encode())
        os._exit(0)
    os.close(writing)
    with open(reading, encoding="ascii") as pipe:
        theirs = pipe.read().split(",")
    assert os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]) == 0
    noise = [each[17:] for each in theirs]
    assert len(noise) == 50
    assert not set(noise) & {each[17:] for each in new_ids(50)}


def test_an_id_tells_when_it_was_made() -> None:
    before = system_clock() - timedelta(milliseconds=1)
    made = made_at(new_id())
    assert made is not None
    # Within a process ids rise, so that many made at once run ahead of the clock.
    assert before <= made <= system_clock() + timedelta(minutes=1)
    assert [made_at(other) for other in ("", "run_1", uuid4().hex, "7" * 31, "f" * 12 + "7" * 20)] == [
        None
    ] * 5
