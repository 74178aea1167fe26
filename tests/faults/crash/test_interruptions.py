"""Operations that are killed at any statement or in any write, or that meet a failing disk or a lock.

Each is done completely or not at all, alone and in the middle of a batch. No caller is told of a result that is not in the store. A process
that survives continues as soon as the cause is gone.
"""

import signal
from collections.abc import Iterator
from contextlib import nullcontext
from pathlib import Path
from random import Random
from typing import Any, Final

import pytest

from dura import DurableEngine
from faults.crash.evidence import Scene, Victims, copy_store, picture, some
from faults.crash.operations import OPERATIONS
from support.processes.waiting import with_own_disks
from support.runner.searching import SOAK, SOAK_SEED
from support.stores.clocks import ManualClock
from support.stores.counts import Count
from support.stores.stores import Address, plain

pytestmark = [pytest.mark.search, pytest.mark.crash, pytest.mark.server]

RELEASE_1_3_0: Final = Path(__file__).parents[2] / "fixtures" / "store-1.3.0.db"


@pytest.fixture(scope="module")
def victims() -> Iterator[Victims]:
    victims = Victims()
    yield victims
    victims.dismiss()


_SCENES: Final = [(name, batched) for name in OPERATIONS for batched in (False, True)]
_A_HALF: Final = _SCENES[0::4] + _SCENES[3::4]
"""Each operation once, every other one in a batch."""


def _named(scene: tuple[str, bool]) -> str:
    return f"{scene[0]} {'in a batch' if scene[1] else 'alone'}"


def pytest_generate_tests(metafunc: pytest.Metafunc) -> None:
    if "scene" in metafunc.fixturenames:
        # On a server, each interruption takes several new sessions.
        quick = _A_HALF[1::4] if metafunc.config.getoption("--postgres") else _A_HALF
        scenes = Random(SOAK_SEED).sample(_SCENES, len(quick)) if SOAK else quick
        metafunc.parametrize("scene", scenes, ids=_named, indirect=True, scope="module")


@pytest.fixture(scope="module")
def scene(
    request: pytest.FixtureRequest, victims: Victims, tmp_path_factory: pytest.TempPathFactory, server: Any
) -> Iterator[Scene]:
    name, batched = request.param
    path = tmp_path_factory.mktemp("scene") / "store.db" if server is None else server.new_address()
    with nullcontext() if server is None else server.empty_store(path):
        yield Scene(path, victims, name, batched=batched)


def test_operation_that_is_killed_at_a_statement_is_done_wholly_or_not_at_all(
    scene: Scene, count: Count
) -> None:
    on_server = isinstance(scene.path, str)
    for number in some(range(1, scene.statements + 1), scene.name, count=1 if on_server else 2):
        report = scene.interrupt(kill_at=number)
        assert report.ended_by(signal.SIGKILL, or_survived=scene.batched)
        scene.inspect(report)
        if on_server:
            # The same holds if only its connection is killed, and then the process goes on.
            report = scene.interrupt(cut_at=scene.statements + 1 - number)
            assert report.said["operation"] in ("told", "error CommitUnknown") or scene.name == "transaction"
            assert report.told("later")
            scene.inspect(report)
    count("operations interrupted by kills at statements", scene.interruptions)
    scene.tell("kills at statements")


@pytest.mark.sqlite
def test_operation_that_is_killed_in_a_torn_write_is_done_wholly_or_not_at_all(
    scene: Scene, count: Count
) -> None:
    for size in some(scene.sizes(), scene.name):
        report = scene.interrupt(bytes=size, fatal=True)
        assert report.ended_by(signal.SIGXFSZ, or_survived=scene.batched)
        scene.inspect(report)
    count("operations interrupted by kills during writes", scene.interruptions)
    scene.tell("kills in writes")


@pytest.mark.sqlite
def test_operation_whose_writes_fail_is_refused_or_unknown(scene: Scene, count: Count) -> None:
    for size in some(scene.sizes(), scene.name):
        report = scene.interrupt(bytes=size, fatal=False)
        assert report.exit == 0
        assert report.told("later")
        scene.inspect(report)
    count("operations interrupted by failed writes", scene.interruptions)
    scene.tell("failed writes")


@pytest.mark.sqlite
def test_operation_without_free_pages_is_refused(scene: Scene, count: Count) -> None:
    for pages in some(range(40), scene.name):
        report = scene.interrupt(pages=pages)
        assert report.exit == 0
        assert report.said["operation"] in ("told", "error StoreError")
        assert report.told("later")
        scene.inspect(report)
    count("operations interrupted by a full disk", scene.interruptions)
    scene.tell("full files")


def test_operation_under_a_foreign_lock_is_refused_and_the_process_goes_on(scene: Scene) -> None:
    if scene.batched:
        pytest.skip("the operation is alone in its batch")
    report = scene.interrupt(locked=True)
    assert report.exit == 0
    assert report.said["operation"] == "error StoreBusy"
    assert report.told("later")
    scene.inspect(report)


def test_what_an_operation_has_returned_outlives_a_kill(scene: Scene) -> None:
    if not scene.batched:
        assert scene.interrupt(untold=True).exit == -signal.SIGKILL
        assert picture(scene.path, scene.known)[0] == scene.after


@pytest.mark.parametrize("old", [False, pytest.param(True, marks=pytest.mark.sqlite)], ids=["new", "1.3.0"])
def test_opening_that_is_killed_on_its_way_leaves_a_store_that_opens(
    path: Address, victims: Victims, clock: ManualClock, old: bool
) -> None:
    def open_on_the_way(**trap: int) -> dict[str, str]:
        if isinstance(path, Path):
            path.unlink(missing_ok=True)
        else:
            with plain(path) as connection:
                connection.execute(f"DROP SCHEMA IF EXISTS {path.rpartition('=')[2]} CASCADE")
        if old:
            copy_store(RELEASE_1_3_0, Path(path))
        moment = clock().isoformat()
        return victims.suffer(
            path=str(path), name="open", facts={}, moment=moment, batched=False, **trap
        ).said

    whole = open_on_the_way()
    after = picture(path)[0]
    for number in some(range(1, int(whole["statements"]) + 1), "open", count=4):
        assert "operation" not in open_on_the_way(kill_at=number)
        DurableEngine(path, clock=clock).close()
        assert picture(path)[0] == after


def test_a_full_disk_loses_nothing_and_is_forgotten_once_it_has_room(tmp_path: Path) -> None:
    with_own_disks(Path(__file__).with_name("full_disk.py"), tmp_path, within=60)
