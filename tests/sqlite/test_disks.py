"""A cleanup works on a full disk, and opening a store on a shared file system logs a warning."""

from __future__ import annotations

from pathlib import Path

import pytest

from dura import DurableEngine
from dura.store.sqlite import schema
from dura.system.files import shared_mount
from support.waiting import with_own_disks


def test_every_kind_of_cleanup_works_on_a_full_disk(tmp_path: Path) -> None:
    with_own_disks(Path(__file__).with_name("filled_disk.py"), tmp_path, within=120)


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


def test_a_store_in_a_shared_folder_works_and_is_warned_of_once(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr(schema, "shared_file_system", lambda _: "virtiofs")
    for _ in range(2):
        engine = DurableEngine(tmp_path / "shop.db")
        engine.spawn_task(name="job", params={})
        engine.close()
    [warning] = caplog.messages
    assert "(virtiofs)" in warning
    assert "can be damaged" in warning
