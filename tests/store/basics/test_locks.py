"""The locks of `dura.base.runtime.locks` are free after `with`, wherever Ctrl-C has interrupted it."""

import re
from concurrent.futures import ThreadPoolExecutor
from itertools import count
from pathlib import Path

import pytest

import dura
from dura.base.runtime.locks import Lock, RLock
from support.processes.interrupting import Interrupted


def is_free(lock: Lock | RLock) -> bool:
    def take_and_release() -> bool:
        if taken := lock.acquire(blocking=False):
            lock.release()
        return taken

    with ThreadPoolExecutor(1) as other_thread:
        return other_thread.submit(take_and_release).result()


@pytest.mark.parametrize("kind", [Lock, RLock])
def test_an_interrupted_block_leaves_its_lock_free(kind: type[Lock | RLock]) -> None:
    lock = kind()

    def hold() -> None:
        with lock:
            sorted(())

    for point in count(1):
        made = Interrupted(hold, point)
        assert is_free(lock), made.where
        if made.points_left:
            break
        assert isinstance(made.error, KeyboardInterrupt), made.where
    assert point > 2


def test_a_reentrant_lock_is_held_until_its_outermost_block_ends() -> None:
    lock = RLock()
    with lock:
        with lock:
            assert not is_free(lock)
        assert not is_free(lock)
    assert is_free(lock)


def test_no_other_module_uses_the_locks_of_threading() -> None:
    uses = re.compile(r"threading\.R?Lock\b|from threading import .*Lock")
    found = [
        file.name for file in Path(dura.__file__).parent.rglob("*.py") if uses.search(file.read_text("utf-8"))
    ]
    assert found == ["locks.py"]
