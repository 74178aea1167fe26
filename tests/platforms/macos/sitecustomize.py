"""With this folder in PYTHONPATH, a Python on Linux and the programs that it starts simulate a Mac. See `.ci/run macos`.

- dura and its tests see the platform `darwin`, so pools hold lock files. Other libraries still see Linux.
- Nothing in /proc can be opened or listed, and a process may have 256 files open.
- `getpgid` does not find a zombie, as dura expects of macOS.
- SQLite keeps `-wal` and `-shm` after the last connection has closed, as Apple's build does.

The kernel, the file system and programs such as `ps` remain those of Linux.
"""

import _sqlite3
import errno
import fcntl
import os
import resource
import sys
from contextlib import suppress
from ctypes import CDLL, CFUNCTYPE, byref, c_int, c_void_p
from types import ModuleType

ROOT = os.path.abspath(f"{__file__}/../../../..")
OURS = (f"{ROOT}/src/", f"{ROOT}/tests/")
SQLITE_FCNTL_PERSIST_WAL = 10

sqlite = CDLL(getattr(_sqlite3, "__file__", None))


class System(ModuleType):
    @property
    def platform(self):
        return "darwin" if sys._getframe(1).f_code.co_filename.startswith(OURS) else vars(self)["platform"]

    @platform.setter
    def platform(self, value):
        vars(self)["platform"] = value


def hide_proc(event, arguments):
    if event in {"open", "os.listdir", "os.scandir"} and f"{arguments[0]}/".startswith("/proc/"):
        raise FileNotFoundError(errno.ENOENT, os.strerror(errno.ENOENT), arguments[0])


def group_of_living(pid, getpgid=os.getpgid):
    # The second slash gets past `hide_proc`.
    with suppress(FileNotFoundError), open(f"//proc/{pid}/stat", "rb") as status:
        if status.read().rpartition(b") ")[2].startswith(b"Z"):
            raise ProcessLookupError(errno.ESRCH, os.strerror(errno.ESRCH))
    return getpgid(pid)


@CFUNCTYPE(c_int, c_void_p, c_void_p, c_void_p)
def keep_log(connection, *_):
    sqlite.sqlite3_file_control(c_void_p(connection), b"main", SQLITE_FCNTL_PERSIST_WAL, byref(c_int(1)))
    sqlite.sqlite3_exec(c_void_p(connection), b"PRAGMA journal_size_limit=32768", None, None, None)
    return 0


if sys.platform == "linux":
    # Python would only print an ordinary exception of this module, and the tests would pass without the simulation.
    if not hasattr(sqlite, "sqlite3_auto_extension"):
        sys.exit("To simulate macOS, use a Python that links SQLite as a shared library, such as Debian's.")
    sqlite.sqlite3_auto_extension(keep_log)
    sys.__class__ = System
    sys.addaudithook(hide_proc)
    os.getpgid = group_of_living
    fcntl.F_FULLFSYNC = fcntl.F_GETFD  # A request that changes nothing.
    resource.setrlimit(resource.RLIMIT_NOFILE, (256, resource.getrlimit(resource.RLIMIT_NOFILE)[1]))
