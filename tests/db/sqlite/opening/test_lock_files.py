"""The lock files of macOS and Windows. On Linux, the tests take the way of macOS."""

import errno
import os
import re
import shutil
import subprocess
import sys
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path

import pytest

from dura import DurableEngine
from dura.base.system.files import liveness_files
from dura.db.sqlite.pool_liveness import LeftLocks, PoolLock, living
from dura.monitor import Monitor
from dura.records import Want
from dura.workers.leases import end_leases_of_dead_pools
from support.processes.waiting import wait_until
from support.stores.stores import commits, plain, rows
from workers.conftest import ledger, start, start_pool  # noqa: F401
from workers.handlers.program import Ledger, Program
from workers.leases import takeover_cases
from workers.leases.takeover_cases import HOUR, left

pytestmark = pytest.mark.windows

removable = pytest.mark.posix(reason="Windows does not let anyone remove or replace a held lock file")

_HOLD = """
import sys
from dura.db.sqlite.pool_liveness import PoolLock
print(PoolLock(sys.argv[1]).suffix[1:], flush=True)
sys.stdin.read()
"""

test_another_process_continues_the_run_of_a_killed_one = (
    takeover_cases.test_another_process_continues_the_run_of_a_killed_one
)
test_a_stopped_process_keeps_its_run = takeover_cases.test_a_stopped_process_keeps_its_run
test_a_child_that_outlives_its_process_does_not_keep_the_run = (
    takeover_cases.test_a_child_that_outlives_its_process_does_not_keep_the_run
)


@pytest.fixture(autouse=True)
def with_lock_files(monkeypatch: pytest.MonkeyPatch) -> None:
    if not liveness_files.KIND:
        monkeypatch.setattr(liveness_files, "KIND", "m")
        monkeypatch.setenv("PYTHONPATH", str(Path(__file__).with_name("as_on_macos")), prepend=os.pathsep)


def files_of(path: Path) -> list[Path]:
    return list(path.parent.glob("*-pool-*"))


def presence(path: Path) -> list[str]:
    with Monitor(path) as monitor:
        return [pool.presence for pool in monitor.snapshot(Want(workers=True)).pools]


@contextmanager
def holder(path: Path) -> Iterator[tuple[subprocess.Popen[str], str]]:
    """A process that holds a pool's lock and never releases it, and the pool's number."""
    command = [sys.executable, "-c", _HOLD, str(path)]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as process:
        assert process.stdout is not None
        yield process, process.stdout.readline().strip()


def claim(engine: DurableEngine, number: str) -> None:
    engine.spawn_task(name="job", params=None)
    engine.claim_task(worker_id=f"elsewhere:1:worker_0~{number}", timeout_secs=HOUR)


@pytest.mark.crash
def test_one_look_ends_the_lease_of_a_killed_pool_and_leaves_no_file(
    engine: DurableEngine, path: Path
) -> None:
    with holder(path) as (process, number):
        claim(engine, number)
        before = commits(engine)
        end_leases_of_dead_pools(engine)
        assert (left(engine), commits(engine), len(files_of(path))) == (HOUR, before, 1)
        process.kill()
    wait_until(lambda: living(str(path), [number]) == {number: False})
    end_leases_of_dead_pools(engine)
    assert (left(engine), files_of(path)) == (0, [])
    assert living(str(path), [number]) == {number: False}


@pytest.mark.crash
def test_a_pool_that_is_killed_idle_is_gone_and_the_next_one_leaves_no_file(
    store: DurableEngine,
    path: Path,
    start_pool: Callable[..., Program],  # noqa: F811
) -> None:
    program = start_pool()
    wait_until(lambda: presence(path) == ["alive"])
    [file] = files_of(path)
    program.kill()
    wait_until(lambda: presence(path) == ["gone"])
    assert file.exists() == (sys.platform != "win32"), "the monitor removes nothing"
    start_pool()
    wait_until(lambda: presence(path) == ["alive", "gone"] and not file.exists())


def test_a_release_and_an_exit_leave_no_file(path: Path) -> None:
    lock = PoolLock(str(path))
    assert len(files_of(path)) == 1
    lock.release()
    lock.release()
    with holder(path):
        assert len(files_of(path)) == 1
    wait_until(lambda: not files_of(path))


def test_a_file_from_before_a_power_cut_is_removed(engine: DurableEngine, path: Path) -> None:
    """Another process has the id of its pool by now."""
    number = f"{liveness_files.KIND}{os.getpid()}-00000f"
    file = Path(f"{path}-pool-{number}")
    file.touch()
    file.write_text(f"{file.stat().st_ino}\n")
    claim(engine, number)
    end_leases_of_dead_pools(engine)
    assert (left(engine), files_of(path)) == (0, [])


@pytest.mark.crash
def test_a_dead_pool_stays_gone_when_another_process_gets_its_id(
    store: DurableEngine,
    path: Path,
    start_pool: Callable[..., Program],  # noqa: F811
) -> None:
    program = start_pool()
    wait_until(lambda: presence(path) == ["alive"])
    program.kill()
    end_leases_of_dead_pools(store)
    with plain(path) as other:
        number = f"{liveness_files.KIND}{os.getpid()}-00000f"
        other.execute("UPDATE dura_pools SET pid = ?, lock_number = ?", (os.getpid(), number))
    assert presence(path) == ["gone"]


@pytest.mark.crash
@pytest.mark.parametrize("other_kind", ["", "x1-"], ids=["Linux", "an unknown system"])
def test_nothing_is_known_of_a_pool_of_another_system(
    store: DurableEngine,
    path: Path,
    start_pool: Callable[..., Program],  # noqa: F811
    ledger: Ledger,  # noqa: F811
    other_kind: str,
) -> None:
    program = start_pool()
    ledger.spawn(store)
    ledger.wait_for("begins")
    wait_until(lambda: presence(path) == ["alive"])
    program.kill()
    [(own,)], number = rows(path, "SELECT lock_number FROM dura_pools"), f"{other_kind}00000f"
    with plain(path) as other:
        other.execute(
            "UPDATE dura_pools SET lock_number = :new, workers = replace(workers, :own, :new)",
            {"own": own, "new": number},
        )
        other.execute("UPDATE runs SET claimed_by = replace(claimed_by, ?, ?)", (own, number))
    end_leases_of_dead_pools(store)
    assert left(store) > HOUR / 2
    assert presence(path) == ["unknown"]
    with Monitor(path) as monitor:
        assert [each.presence for each in monitor.snapshot(Want(workers=True)).workers] == ["unknown"]


def test_linux_and_dura_2_1_0_do_not_take_a_lock_file_for_their_own_lock(
    path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    with holder(path) as (_, number):
        monkeypatch.setattr(liveness_files, "KIND", "")
        assert living(str(path), [number]) == {}
        assert not re.search(r"~[0-9a-f]{6}\Z", f"host:1:worker_0~{number}")


@removable
@pytest.mark.crash
@pytest.mark.parametrize("put_back", [False, True], ids=["removed", "replaced by a copy"])
def test_a_pool_that_has_lost_its_file_keeps_its_lease_until_it_dies(
    engine: DurableEngine, path: Path, put_back: bool
) -> None:
    with holder(path) as (process, number):
        claim(engine, number)
        [file] = files_of(path)
        content = file.read_bytes()
        file.unlink()
        if put_back:
            file.write_bytes(content)
        end_leases_of_dead_pools(engine)
        assert left(engine) == HOUR
        process.kill()
    end_leases_of_dead_pools(engine)
    assert (left(engine), files_of(path)) == (0, [])


@removable
def test_a_pool_lives_in_a_folder_that_was_moved_and_is_not_dead_in_a_copy(tmp_path: Path) -> None:
    (tmp_path / "old").mkdir()
    with holder(tmp_path / "old" / "shop.db") as (_, number):
        (tmp_path / "old").rename(tmp_path / "new")
        shutil.copytree(tmp_path / "new", tmp_path / "copy")
        found = [living(str(tmp_path / name / "shop.db"), [number]) for name in ("new", "old", "copy")]
        assert found == [{number: True}, {}, {}]


@pytest.mark.skipif(sys.platform != "win32", reason="only Windows protects an open file")
def test_a_held_file_cannot_be_removed_or_moved(path: Path) -> None:
    with holder(path):
        [file] = files_of(path)
        with pytest.raises(PermissionError):
            file.unlink()
        with pytest.raises(PermissionError):
            file.rename(file.with_name("other"))


def test_sweeps_take_nothing_from_pools_that_are_starting(path: Path) -> None:
    def start_and_sweep(_: int) -> bool:
        lock, sweeper = PoolLock(str(path)), LeftLocks(str(path))
        sweeper.remove(sweeper.find())
        lives = living(str(path), [lock.suffix[1:]])
        lock.release()
        return lives == {lock.suffix[1:]: True}

    with ThreadPoolExecutor(4) as threads:
        assert all(threads.map(start_and_sweep, range(100)))


@pytest.mark.posix(reason="Windows has no umask")
def test_other_users_may_test_the_file_under_any_umask(path: Path) -> None:
    before = os.umask(0o077)
    try:
        lock = PoolLock(str(path))
    finally:
        os.umask(before)
    assert [file.stat().st_mode & 0o777 for file in files_of(path)] == [0o644]
    lock.release()


@pytest.mark.posix(reason="Windows has no flock")
@pytest.mark.parametrize("refuses", [True, False], ids=["refused", "ignored"])
def test_on_a_file_system_without_locks_a_pool_has_none(
    path: Path, monkeypatch: pytest.MonkeyPatch, refuses: bool
) -> None:
    def flock(*_: object) -> None:
        if refuses:
            raise OSError(errno.ENOLCK, "no locks available")

    monkeypatch.setattr("fcntl.flock", flock)
    assert (PoolLock(str(path)).suffix, files_of(path)) == ("", [])


def test_where_no_file_can_be_made_a_pool_has_no_lock(tmp_path: Path) -> None:
    assert PoolLock(str(tmp_path / "missing" / "shop.db")).suffix == ""
