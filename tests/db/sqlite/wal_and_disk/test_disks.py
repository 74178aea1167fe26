"""A cleanup works on a full disk, and a store that is mounted in an unsafe way is refused or warned of."""

import io
import os
import subprocess
import sys
from pathlib import Path
from types import SimpleNamespace

import pytest

from dura import DurableEngine
from dura.base.system.files.files import is_alone_in, shared_file_system, shared_mount
from dura.db.sqlite.guards import disk_reserve
from dura.db.sqlite.schema import open_store
from support.processes.waiting import with_own_disks


@pytest.mark.slow
def test_every_kind_of_cleanup_works_on_a_full_disk(tmp_path: Path) -> None:
    with_own_disks(Path(__file__).with_name("filled_disk.py"), tmp_path, within=120)


@pytest.mark.posix(reason="permissions on Windows are not modes")
@pytest.mark.parametrize("mode", [0o600, 0o660])
def test_the_reserve_has_the_mode_of_its_store(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, mode: int
) -> None:
    path = tmp_path / "shop.db"
    DurableEngine(path, mode=mode).close()
    monkeypatch.setattr(disk_reserve, "room", lambda _: (3 << 20, disk_reserve._PARTS_OF_DISK << 20))
    disk_reserve.Reserve(str(path)).keep()
    assert (tmp_path / "shop.db-dura-reserve").stat().st_mode & 0o777 == mode


@pytest.mark.parametrize(
    ("kind", "is_shared"),
    [
        (kind, True)
        for kind in ("fakeowner", "virtiofs", "fuse.grpcfuse", "9p", "fuse.sshfs", "vboxsf", "nfs4", "cifs")
    ]
    + [(kind, False) for kind in ("overlay", "tmpfs", "btrfs", "zfs", "fuse.fuse-overlayfs")],
)
def test_a_mount_is_found_by_its_device(kind: str, is_shared: bool) -> None:
    mounts = (
        "30 1 0:421 / /home rw - nfs server:/home rw\n"
        f"31 30 0:42 /shop /my\\040data rw,relatime shared:2 - {kind} /run/host_mark/Users rw\n"
    )
    assert shared_mount(mounts, "0:42") == (kind if is_shared else None)
    assert shared_mount(mounts, "0:4") is None


@pytest.mark.skipif(sys.platform != "linux", reason="only Linux has this table of mounts")
@pytest.mark.parametrize(
    ("kind", "major", "is_shared"), [("fuse.prl_fsd", 0, True), ("lustre", 1273, True), ("ext4", 8, False)]
)
def test_the_type_of_a_mount_decides_whatever_its_device_number(
    kind: str, major: int, is_shared: bool
) -> None:
    mounts = io.StringIO(f"31 30 {major}:42 / /data rw - {kind} source rw\n")
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("dura.base.system.files.files.open", lambda *_, **__: mounts, raising=False)
        patch.setattr(os, "stat", lambda _: SimpleNamespace(st_dev=os.makedev(major, 42)))
        found = shared_file_system("/data")
    assert found == (kind if is_shared else None)


def test_a_store_in_a_shared_folder_works_and_is_warned_of_once(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr(open_store, "shared_file_system", lambda _: "virtiofs")
    for _ in range(2):
        engine = DurableEngine(tmp_path / "shop.db")
        engine.spawn_task(name="job", params={})
        engine.close()
    [warning] = caplog.messages
    assert "(virtiofs)" in warning
    assert "can be damaged" in warning


@pytest.mark.parametrize(
    ("mounts", "is_alone"),
    [
        pytest.param([], False, id="no mount"),
        pytest.param(["2 1 8:1 /volumes/shop/_data /my\\040data"], False, id="a volume"),
        pytest.param(["2 1 8:1 /home/ann/shop.db FILE"], True, id="the file alone"),
        pytest.param(["2 1 0:9 /my\\040data/shop.db FILE"], False, id="onto itself"),
        pytest.param(["2 1 8:1 /v /my\\040data", "3 2 8:1 /v/shop.db FILE"], False, id="and its folder"),
        pytest.param(["2 1 8:1 /v /my\\040data", "3 2 8:1 /w/shop.db FILE"], True, id="and another folder"),
        pytest.param(["2 1 8:1 /w/shop.db FILE", "3 1 8:1 /v /my\\040data"], False, id="hidden by a folder"),
        pytest.param(
            ["2 1 8:1 /a FILE", "3 1 8:1 /b FILE-wal", "4 1 8:1 /c FILE-shm"], False, id="with its log"
        ),
    ],
)
def test_only_a_file_that_is_parted_from_its_folder_counts_as_mounted_alone(
    mounts: list[str], is_alone: bool
) -> None:
    lines = "".join(f"{each} rw - ext4 /dev/sda rw\n" for each in ["1 0 0:9 / /", *mounts])
    assert is_alone_in(lines.replace("FILE", "/my\\040data/shop.db"), "/my data/shop.db") == is_alone


ON_A_MACHINE = """
import sys
from dura import DurableEngine, StoreError
from dura.db.sqlite.guards import in_use_locks as in_use
_, path, kind, machine = sys.argv
in_use.shared_file_system, in_use.kernel_id = lambda _: kind, machine.encode
try:
    engine = DurableEngine(path)
    print(engine.spawn_task(name="job", params=None).created, flush=True)
except StoreError as error:
    print(error, flush=True)
sys.stdin.read()
"""


@pytest.mark.skipif(sys.platform != "linux", reason="needs Linux's locks")
@pytest.mark.parametrize(
    ("kind", "second", "is_refused"),
    [("nfs4", "two", True), ("nfs4", "one", False), ("nfs4", "", False), ("", "two", False)],
    ids=["two machines", "two containers", "unknown machine", "local disk"],
)
def test_a_second_machine_is_refused_while_the_first_has_the_store_open(
    path: Path, kind: str, second: str, is_refused: bool
) -> None:
    program = [sys.executable, "-c", ON_A_MACHINE, str(path), kind]
    with subprocess.Popen(
        [*program, "one"], stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True
    ) as first:
        assert first.stdout is not None
        assert first.stdout.readline() == "True\n"
        said = subprocess.check_output([*program, second], input="", text=True)
        assert ("another machine" if is_refused else "True") in said
        first.kill()
    assert subprocess.check_output([*program, second], input="", text=True) == "True\n"
