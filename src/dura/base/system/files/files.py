"""Portable paths, reads, syncs and permissions of files, and facts about their disks and mounts.

How a store's file is mounted matters because SQLite needs its folder, and the memory of one machine.
"""

import os
import re
import sys
from contextlib import suppress
from typing import Final
lazy import ctypes
lazy import shutil
lazy from pathlib import PurePosixPath
lazy from urllib.parse import unquote

READ_BYTES: Final[int] = os.O_RDONLY | getattr(os, "O_BINARY", 0)
"""Flags of `os.open` for reading. Windows would otherwise convert line ends, and stop at a Ctrl-Z."""

HAS_MODES: Final = sys.platform != "win32"
"""Whether the mode of a file decides who may use it."""

REPORTS_TOUCHES: Final = sys.platform == "linux"
"""Whether a `WatchedFile` in another process notices `os.utime`."""

HAS_LAZY_TIMES: Final = sys.platform == "win32"
"""Whether a file may keep its old time of modification until the writer closes it."""


_SHARED: Final = frozenset({
    # Docker Desktop, OrbStack, Podman, Colima and WSL.
    "virtiofs", "9p", "fakeowner", "grpcfuse", "osxfs", "drvfs",
    # The shared folders of VirtualBox, VMware and Parallels.
    "vboxsf", "vmhgfs", "vmhgfs-fuse", "prl_fs", "prl_fsd",
    # Network file systems.
    "nfs", "nfs4", "cifs", "smb3", "smbfs", "afs", "ceph", "glusterfs", "lustre", "gpfs", "sshfs", "davfs",
    "rclone", "s3fs", "gcsfuse",
})  # fmt: skip
"""Linux types of network file systems and of folders shared with a VM's host, without the prefix `fuse.`."""

_MNT_LOCAL: Final = 0x1000
_STATFS_BYTES: Final = 2168
"""The size of `struct statfs` on macOS. `f_flags` is at byte 64, and `f_fstypename` at byte 72."""

_BOOT_ID: Final = "/proc/sys/kernel/random/boot_id"


def read_at(descriptor: int, size: int, offset: int) -> bytes:
    """Read from a position of a file. The descriptor's own position may change."""
    if sys.platform == "win32":
        os.lseek(descriptor, offset, os.SEEK_SET)
        return os.read(descriptor, size)
    return os.pread(descriptor, size, offset)


def set_mode(descriptor: int, mode: int) -> None:
    """Set the permissions of an open file, except on Windows, where a file has the permissions of its folder."""
    if sys.platform != "win32":
        os.fchmod(descriptor, mode)


def copy_owner(path: str, like: os.stat_result) -> None:
    """Give a file the group and the owner from the stat result `like`, as far as this user may change them."""
    if sys.platform != "win32":
        with suppress(OSError):  # The user is no member of the group, or a container does not know it.
            os.chown(path, -1, like.st_gid)
        with suppress(OSError):  # Only root can change a file's owner.
            os.chown(path, like.st_uid, -1)


def copy_permissions(path: str, like: os.stat_result) -> None:
    """Give a file the mode from the stat result `like`, and also its owner if this user may change that.

    This does nothing on Windows, where a file has the permissions of its folder.
    """
    if sys.platform != "win32":
        copy_owner(path, like)
        os.chmod(path, like.st_mode & 0o777)


def sync(path: str) -> None:
    """Flush a file, or a folder's entries, to disk. Folders are skipped on Windows, which cannot sync them."""
    if sys.platform == "win32" and os.path.isdir(path):
        return
    descriptor = os.open(path, os.O_RDWR if sys.platform == "win32" else os.O_RDONLY)
    try:
        os.fsync(descriptor)
        if sys.platform == "darwin":
            import fcntl

            # This also flushes the drive's cache, which not every file system supports.
            with suppress(OSError):
                fcntl.fcntl(descriptor, fcntl.F_FULLFSYNC)
    finally:
        os.close(descriptor)


def is_mounted_read_only(path: str) -> bool:
    """Whether the file system of a file is known to be read-only."""
    if sys.platform == "win32":
        return False
    return bool(os.statvfs(path).f_flag & os.ST_RDONLY)


def room(folder: str) -> tuple[int, int]:
    """Return the free and total bytes of a folder's disk, both without the space reserved for root."""
    if sys.platform == "win32":
        size, _, free = shutil.disk_usage(folder)
        return free, size
    else:
        found = os.statvfs(folder)
        used = found.f_blocks - found.f_bfree
        return found.f_bavail * found.f_frsize, (used + found.f_bavail) * found.f_frsize


def usable_bytes(folder: str) -> int | None:
    """Return the most bytes that this user can add to a folder's disk, or None if the file system does not say."""
    if sys.platform == "win32":
        return room(folder)[0]
    else:
        found = os.statvfs(folder)
        blocks = max(found.f_bavail, found.f_bfree if os.geteuid() == 0 else 0)
        return blocks * found.f_frsize if found.f_blocks else None


def is_on_a_drive(text: str) -> bool:
    """Whether this is an absolute path of Windows, with a drive letter or a network share."""
    return bool(os.path.splitdrive(text)[0]) and os.path.isabs(text)


def file_uri(path: str) -> str:
    """Return the `file:` URI with which SQLite opens a path.

    SQLite rejects a host in the URI, so a Windows share becomes `file:////server/share`.
    """
    if sys.platform == "win32":
        path = os.path.abspath(path).replace("\\", "/")
        path = path if path.startswith("/") else f"/{path}"
    # This does the same as `urllib.parse.quote`, whose import takes longer than opening a store.
    quoted = re.sub(rb"[^\w./~-]", lambda found: b"%%%02X" % found[0][0], os.fsencode(path)).decode()
    return f"file:{'//' if path.startswith('/') else ''}{quoted}"


def path_in_uri(text: str) -> str:
    """Return the file that the path of a URI names. On Windows, `/C:/shop.db` is `C:/shop.db`."""
    path = unquote(text, errors="surrogateescape")
    return path[1:] if path.startswith("/") and is_on_a_drive(path[1:]) else path


def with_home(path: str) -> str:
    """Expand a leading `~` or `~user` in a path.

    On Windows, `~user` is expanded only if that folder exists, since Python would invent one even for a file
    named `~a.db`.
    """
    first = path.replace(os.sep, "/").partition("/")[0]
    if sys.platform == "win32" and first != "~" and not os.path.isdir(os.path.expanduser(first)):
        return path
    return os.path.expanduser(path)


class _Mount:
    """A line of `/proc/self/mountinfo`."""

    def __init__(self, line: str, path_class: type[PurePosixPath]) -> None:
        self.number, self.parent, self.device, source, point = line.split(" ")[:5]
        self.source = path_class(_unescaped(source))
        """The path of what is mounted, within its own file system."""
        self.point = path_class(_unescaped(point))


def shared_file_system(folder: str) -> str | None:
    """Return the type of a folder's file system if it is known to be shared, and otherwise None.

    A file system is shared if it is on a network or belongs to the host of a virtual machine. The folder's
    path must have its links resolved. On Windows, resolving a path also replaces a mapped drive with its
    share.
    """
    if sys.platform == "win32":
        drive = os.path.splitdrive(folder)[0]
        is_share = drive.upper().startswith("\\\\?\\UNC") or (drive[:2] == "\\\\" and drive[2:3] not in "?.")
        return "network share" if is_share else None
    elif sys.platform == "darwin":
        return _shared_on_macos(folder)
    else:
        device = os.stat(folder).st_dev
        with open("/proc/self/mountinfo", encoding="utf-8", errors="replace") as mounts:
            return shared_mount(mounts.read(), f"{os.major(device)}:{os.minor(device)}")


def shared_mount(mounts: str, device: str) -> str | None:
    """Return the file system type of `device` (such as `0:42`) if it is a shared type, or else None.

    `mounts` is the text of Linux's `/proc/self/mountinfo`.
    """
    for line in mounts.split("\n"):
        if line.split(" ", 3)[2:3] == [device]:
            kind = line.partition(" - ")[2].partition(" ")[0]
            return kind if kind.removeprefix("fuse.") in _SHARED else None
    return None


def is_mounted_alone(file: str) -> bool:
    """Whether a file is known to be mounted without the folder that it is in. Its links must be resolved."""
    if sys.platform != "linux":
        return False
    else:
        with open("/proc/self/mountinfo", "rb") as mounts:
            return is_alone_in(os.fsdecode(mounts.read()), file)


def is_alone_in(mounts: str, file: str) -> bool:
    """Answer `is_mounted_alone` from the text of Linux's `/proc/self/mountinfo`."""
    lines = [line for line in mounts.split("\n") if line.count(" ") > 4]
    points = {_unescaped(line.split(" ")[4]) for line in lines}
    if file not in points or {f"{file}-wal", f"{file}-shm"} <= points:
        return False
    found, path = [_Mount(line, PurePosixPath) for line in lines], PurePosixPath(file)
    folder = _serving(found, path.parent)
    its = _serving(found, path)
    if folder is None or its is None or its.point != path:
        return False  # A later mount of a folder hides the file's.
    # A file that is mounted onto itself, as by systemd's `ReadWritePaths=`, still has its folder.
    return (its.device, its.source) != (folder.device, folder.source / path.relative_to(folder.point))


def kernel_id() -> bytes | None:
    """Return a value that all containers of this machine share until it restarts, or None if there is none."""
    if sys.platform == "linux":
        with open("/proc/self/mountinfo", "rb") as mounts, open(_BOOT_ID, "rb") as file:
            if (
                f" {_BOOT_ID} ".encode() not in mounts.read()
            ):  # LXC and systemd-nspawn mount one of their own.
                return file.read()
    return None


def _unescaped(path: str) -> str:
    return re.sub(r"\\([0-7]{3})", lambda code: chr(int(code[1], 8)), path) if "\\" in path else path


def _serving(mounts: list[_Mount], path: PurePosixPath) -> _Mount | None:
    """Return the mount through which a path is reached, by descending from the root as the kernel does."""
    numbers = {each.number for each in mounts}
    on_the_way = [each for each in mounts if path.is_relative_to(each.point)]
    found, below = (
        None,
        [each for each in on_the_way if each.parent == each.number or each.parent not in numbers],
    )
    while below:
        found = min(below, key=lambda each: len(each.point.parts))
        below = [each for each in on_the_way if each.parent == found.number and each is not found]
    return found


def _shared_on_macos(folder: str) -> str | None:
    if os.stat(folder).st_dev == os.stat("/Users").st_dev:
        return None  # The startup disk is the usual case, and is not worth loading ctypes.
    library, found = ctypes.CDLL(None), ctypes.create_string_buffer(_STATFS_BYTES)
    # On Intel processors, the plain name `statfs` uses an older layout of the struct.
    statfs = getattr(library, "statfs$INODE64", None) or library.statfs
    if statfs(os.fsencode(folder), found) or int.from_bytes(found.raw[64:68], "little") & _MNT_LOCAL:
        return None
    return found.raw[72:88].partition(b"\0")[0].decode(errors="replace")
