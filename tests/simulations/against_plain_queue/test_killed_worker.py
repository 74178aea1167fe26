"""A job whose worker is killed in the middle of its outbox still mails every user."""

import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from random import Random
from subprocess import Popen

import pytest

from dura import DurableEngine
from simulations.against_plain_queue.tables import random_uuid
from support.processes import forked
from support.processes.waiting import KILLED, wait_until
from support.stores.stores import Address, rows

pytestmark = pytest.mark.server

PROGRAM = Path(__file__).with_name("reminders.py")


@contextmanager
def worker(*arguments: object) -> Iterator[Popen]:
    """Run a worker process, and kill it at the end of the block."""
    with forked.Popen([sys.executable, str(PROGRAM), *map(str, arguments)]) as process:
        try:
            yield process
        finally:
            process.kill()


@pytest.mark.crash
@pytest.mark.session
@pytest.mark.parametrize("ids", ["int", "uuid"])
def test_all_ten_users_get_one_mail_if_the_worker_is_killed_after_three(
    ids: str, store: DurableEngine, path: Address, tmp_path: Path
) -> None:
    random = Random(1)
    users = [str(number if ids == "int" else random_uuid(random)) for number in range(1, 11)]
    (tmp_path / "users").write_text("\n".join(users))
    marked, mailed = tmp_path / "marked", tmp_path / "mailed"
    marked.touch()
    mailed.touch()

    def states() -> list[tuple[str, str]]:
        return rows(path, "SELECT task_name, state FROM tasks ORDER BY rowid")

    with worker(path, tmp_path, ids, 3) as first:
        wait_until(lambda: marked.read_text().split() == users[:3])
    assert first.returncode == KILLED
    assert states() == [("remind", "running")] + [("mail", "pending")] * 3

    with worker(path, tmp_path, ids):
        wait_until(lambda: {state for _, state in states()} <= {"completed", "failed"})

    assert marked.read_text().split() == users
    assert sorted(mailed.read_text().split()) == sorted(users)
    assert states() == [("remind", "completed")] + [("mail", "completed")] * 10
