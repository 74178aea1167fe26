"""The permissions of a new store and of SQLite's files beside it, and what users without permission are told."""

import io
import os
import shutil
import stat
import tempfile
import traceback
from collections.abc import Callable, Iterator
from contextlib import redirect_stderr
from pathlib import Path

import pytest

from dura import Dura, DurableEngine, InvalidValue, StoreError
from dura.actions.perform import write_objection
from dura.cli import main
from dura.cli.command import Exit
from support.stores.claims import claim, started

FILES = ("store.db", "store.db-wal", "store.db-shm")
UMASKS = [0o077, 0o022, 0o027, 0o002, 0o000]

GROUP, ANN, BEN, STRANGER = 54321, 54322, 54323, 54324
"""Ids that no account of the machine has; the kernel asks for no more than a number."""


def modes(folder: Path) -> dict[str, int]:
    return {each.name: stat.S_IMODE(each.stat().st_mode) for each in folder.iterdir()}


@pytest.fixture(params=UMASKS, ids=oct)
def umask(request: pytest.FixtureRequest) -> Iterator[int]:
    before = os.umask(request.param)
    yield request.param
    os.umask(before)


@pytest.mark.posix(reason="permissions on Windows are not modes")
def test_without_a_mode_a_new_file_and_those_beside_it_follow_the_umask(path: Path, umask: int) -> None:
    engine = DurableEngine(path)
    started(engine)
    assert modes(path.parent) == dict.fromkeys(FILES, 0o660 & ~umask)
    engine.close()


@pytest.mark.parametrize("mode", [0o600, 0o640, 0o660, 0o664, 0o666], ids=oct)
@pytest.mark.posix(reason="permissions on Windows are not modes")
def test_the_mode_is_that_of_the_file_and_of_those_beside_it_under_any_umask(
    path: Path, umask: int, mode: int
) -> None:
    engine = DurableEngine(path, mode=mode)
    started(engine)
    assert modes(path.parent) == dict.fromkeys(FILES, mode)
    engine.close()
    again = DurableEngine(path)
    again.spawn_task(name="job", params=None)
    assert modes(path.parent) == dict.fromkeys(FILES, mode)
    again.close()


@pytest.mark.posix(reason="permissions on Windows are not modes")
def test_an_application_passes_its_mode_on(path: Path, umask: int) -> None:
    Dura(path, mode=0o664).engine.close()
    assert modes(path.parent) == {"store.db": 0o664}
    with pytest.raises(InvalidValue, match="mode must be"):
        Dura(path, mode=660)


@pytest.mark.parametrize("of_store", [0o600, 0o644, 0o666], ids=oct)
@pytest.mark.posix(reason="permissions on Windows are not modes")
def test_a_backup_allows_no_more_than_its_store_or_a_new_store(path: Path, umask: int, of_store: int) -> None:
    DurableEngine(path, mode=of_store).close()
    assert main(["upgrade", str(path), "--backup", str(path.with_name("copy.db"))]) == Exit.DONE
    assert modes(path.parent) == {"store.db": of_store, "copy.db": of_store & 0o660 & ~umask}


@pytest.mark.parametrize("content", ["empty", "a store"])
@pytest.mark.posix(reason="permissions on Windows are not modes")
def test_a_file_that_exists_keeps_its_permissions(path: Path, content: str) -> None:
    if content == "empty":
        path.touch()
    else:
        DurableEngine(path).close()
    path.chmod(0o640)
    engine = DurableEngine(path, mode=0o666)
    started(engine)
    assert modes(path.parent) == dict.fromkeys(FILES, 0o640)
    engine.close()


@pytest.mark.posix(reason="Wine 8 makes no symbolic links")
def test_a_link_to_a_file_that_is_still_to_be_made_opens_no_way_around_the_mode(path: Path) -> None:
    link = path.with_name("link.db")
    link.symlink_to(path.name)
    DurableEngine(link, mode=0o600).close()
    assert stat.S_IMODE(path.stat().st_mode) == 0o600
    assert link.is_symlink()


@pytest.mark.posix(reason="permissions on Windows are not modes")
def test_compacting_keeps_the_permissions(path: Path) -> None:
    engine = DurableEngine(path, mode=0o660)
    started(engine)
    engine.compact()
    assert modes(path.parent) == dict.fromkeys(FILES, 0o660)
    engine.close()
    assert modes(path.parent) == {"store.db": 0o660}


@pytest.mark.parametrize(
    "mode",
    ["0o660", True, 6.0, 660, 600, -1, 0o1660, 0o770, 0o440, 0o060, 0, 0o620, 0o662],
    ids=repr,
)
def test_permissions_that_make_no_sense_are_refused_before_a_file_is_made(path: Path, mode: int) -> None:
    with pytest.raises(InvalidValue, match="mode must be the permissions of a file, such as 0o660"):
        DurableEngine(path, mode=mode)
    assert list(path.parent.iterdir()) == []


# --- several operators -----------------------------------------------------------------------------------------------


@pytest.fixture
def shared(tmp_path: Path) -> Iterator[Path]:
    """A folder of a group's own, as the page on operating recommends it; tmp_path is closed to all but its owner."""
    work(tmp_path / "store.db")  # Loads every module now: another user may not be allowed to read them.
    folder = Path(tempfile.mkdtemp())
    os.chown(folder, ANN, GROUP)
    folder.chmod(0o2770)
    yield folder
    shutil.rmtree(folder)


def child_of(user: int, groups: list[int], act: Callable[[], object], umask: int) -> int:
    """A process of another user, whose first group is a stranger's, that does this. It ends with 0 if it went well.

    A fork, since this interpreter may lie where the other user cannot start it.
    """
    child = os.fork()
    if child == 0:
        code = 1
        try:
            os.setgroups(groups)
            os.setgid(STRANGER)
            os.setuid(user)
            os.umask(umask)
            act()
            code = 0
        except BaseException:  # noqa: BLE001 - whatever it was, this process must not go on as the test
            traceback.print_exc()
        finally:
            os._exit(code)
    return child


def code_of(child: int) -> int:
    _, status = os.waitpid(child, 0)
    return os.waitstatus_to_exitcode(status)


def as_user(user: int, groups: list[int], act: Callable[[], object], umask: int = 0o077) -> int:
    return code_of(child_of(user, groups, act, umask))


def work(path: Path, *, mode: int | None = None) -> None:
    engine = DurableEngine(path, mode=mode)
    engine.spawn_task(name="job", params=None)
    task = claim(engine)
    engine.complete_run(run_id=task.run_id, result=None, claim_token=task.claim_token)
    engine.close()


@pytest.mark.root
@pytest.mark.parametrize("umask_of_ben", UMASKS, ids=oct)
def test_two_operators_of_a_group_work_on_one_store_in_turn_and_at_once(
    shared: Path, umask_of_ben: int
) -> None:
    path = shared / "store.db"
    assert as_user(ANN, [GROUP], lambda: work(path, mode=0o660)) == 0
    found = path.stat()
    assert (found.st_uid, found.st_gid, stat.S_IMODE(found.st_mode)) == (ANN, GROUP, 0o660)

    def both() -> None:
        engine = DurableEngine(path)
        engine.spawn_task(name="job", params=None)
        beside = {
            each.name: (each.stat().st_gid, stat.S_IMODE(each.stat().st_mode)) for each in shared.iterdir()
        }
        assert beside == dict.fromkeys(FILES, (GROUP, 0o660))
        engine.close()

    assert as_user(BEN, [GROUP], both, umask=umask_of_ben) == 0
    assert as_user(ANN, [GROUP], both) == 0


@pytest.mark.root
def test_what_one_operator_has_open_the_other_can_write(shared: Path) -> None:
    path = shared / "store.db"
    opened, ben_was_there = os.pipe(), os.pipe()

    def ann() -> None:
        engine = DurableEngine(path, mode=0o660)
        started(engine)
        # The log and its index are hers, and stay as long as she has the store open.
        os.write(opened[1], b"!")
        assert os.read(ben_was_there[0], 1) == b"!"
        assert engine.task_counts_by_state() == {"running": 1, "pending": 1}
        engine.close()

    def ben() -> None:
        assert {each.stat().st_uid for each in shared.iterdir()} == {ANN}
        engine = DurableEngine(path)
        engine.spawn_task(name="job", params=None)
        engine.close()

    first = child_of(ANN, [GROUP], ann, 0o077)
    os.close(opened[1])  # If Ann's process dies, reading ends.
    assert os.read(opened[0], 1) == b"!"
    assert as_user(BEN, [GROUP], ben) == 0
    os.write(ben_was_there[1], b"!")
    assert code_of(first) == 0
    for end in (opened[0], *ben_was_there):
        os.close(end)


@pytest.mark.root
def test_who_is_not_of_the_group_is_told_and_changes_nothing(shared: Path) -> None:
    path = shared / "store.db"
    assert as_user(ANN, [GROUP], lambda: work(path, mode=0o660)) == 0
    shared.chmod(0o2775)
    before = path.read_bytes()

    def stranger() -> None:
        with pytest.raises(StoreError, match="permission") as told:
            DurableEngine(path)
        assert str(path) in str(told.value)

    assert as_user(STRANGER, [], stranger) == 0
    assert path.read_bytes() == before
    assert [each.name for each in shared.iterdir()] == ["store.db"]


def _could_write(path: Path) -> bool:
    try:
        engine = DurableEngine(path, create=False)
        engine.set_state(namespace="tried", key="by", value=os.geteuid())
        engine.close()
    except StoreError:
        return False
    return True


@pytest.mark.root
@pytest.mark.parametrize("open_elsewhere", [False, True], ids=["at rest", "open elsewhere"])
@pytest.mark.parametrize("folder", [0o755, 0o777], ids=oct)
@pytest.mark.parametrize("file", [0o644, 0o666], ids=oct)
@pytest.mark.parametrize("beside", [0o644, 0o666], ids=oct)
def test_whether_a_user_may_write_is_known_beforehand_and_without_a_trace(
    shared: Path, open_elsewhere: bool, folder: int, file: int, beside: int
) -> None:
    """What is said before anything is tried is what trying shows, whatever the permissions."""
    path = shared / "store.db"
    engine = DurableEngine(path)
    started(engine)
    if not open_elsewhere:
        engine.close()
    for each in shared.iterdir():
        each.chmod(file if each == path else beside)
    shared.chmod(folder)

    def stranger() -> None:
        before = {each.name: (each.read_bytes(), each.stat().st_mtime_ns) for each in shared.iterdir()}
        said = write_objection(str(path))
        assert {
            each.name: (each.read_bytes(), each.stat().st_mtime_ns) for each in shared.iterdir()
        } == before
        assert (said is None) == _could_write(path), said
        assert said is None or ("write permission for" in said and str(path) in said)

    assert as_user(STRANGER, [], stranger) == 0
    engine.close()


def test_whose_file_is_not_there_is_not_told_of_permissions(path: Path) -> None:
    assert write_objection(str(path)) is None
    path.touch()
    assert write_objection(str(path)) is None


@pytest.mark.root
def test_commands_say_at_once_that_the_store_may_not_be_written(shared: Path) -> None:
    """Before a task is looked up, a question asked, or a payload waited for; what only looks goes on."""
    path = shared / "store.db"
    work(path, mode=0o644)
    shared.chmod(0o755)
    nothing_comes, _ = os.pipe()

    def stranger() -> None:
        os.dup2(nothing_comes, 0)
        for command, *rest in (
            ("emit", "approved:1", "--payload-file", "-"),
            ("set-state", "poller", "cursor", "--value-file", "-"),
            ("delete-state", "poller", "cursor"),
            *((action, "no such task") for action in ("requeue", "cancel", "wake")),
            ("extend", "no such task", "--by", "60"),
            ("cleanup",),
            ("check", "--repair"),
        ):
            said = io.StringIO()
            with redirect_stderr(said):
                assert main([command, str(path), *rest]) == Exit.STORE, command
            assert "write permission for" in said.getvalue(), command
            assert "Nothing was done" in said.getvalue(), command
        for looks in (("cleanup", "--dry-run"), ("status",)):
            assert main([looks[0], str(path), *looks[1:]]) == Exit.DONE, looks

    # What the commands load when they are first used is loaded now: the stranger may not read it.
    assert [main([command, str(path)]) for command in ("cleanup", "check", "status")] == [0, 0, 0]
    assert as_user(STRANGER, [], stranger) == 0
