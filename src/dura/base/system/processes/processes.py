"""Finds out whether a process is alive, which program it runs, and who runs this one. It also hooks into forks."""

import os
import sys
from collections.abc import Callable
lazy import getpass
lazy import socket


def process_presence(host: str, pid: int) -> str:
    """Return whether a process is `alive` or `gone`, or `unknown` if it is on another machine."""
    return local_presence(pid) if host == socket.gethostname() else "unknown"


def local_presence(pid: int) -> str:
    """Return whether a local process is `alive` or `gone`, or `unknown` if `pid` is not a valid id."""
    if pid <= 0:
        return "unknown"
    if sys.platform == "win32":
        # On Windows, `os.kill(pid, 0)` would send Ctrl-C.
        from dura.base.system.win32 import process_presence

        return process_presence(pid)
    try:
        os.kill(pid, 0)
    except ProcessLookupError:
        return "gone"
    except PermissionError:
        return "alive"
    except OverflowError:
        return "unknown"
    return "gone" if _is_zombie(pid) else "alive"


def command_of(pid: int) -> str:
    """The name of a process's program, without the arguments, which may be secrets; empty if it is not known."""
    try:
        return _in_proc(pid, "comm").strip()
    except OSError:
        return ""


def _in_proc(pid: int, name: str) -> str:
    with open(f"/proc/{pid}/{name}", encoding="utf-8", errors="replace") as file:
        return file.read()


def _is_zombie(pid: int) -> bool:
    """Return whether the process has ended but its parent has not read its exit code."""
    if sys.platform == "darwin":
        # On macOS, `kill` finds a zombie, but `getpgid` does not.
        try:
            os.getpgid(pid)
        except OSError as error:
            return isinstance(error, ProcessLookupError)
        return False
    try:
        status = _in_proc(pid, "stat")
    except OSError:
        return False
    # The state follows the command's name, which is in parentheses and may hold anything.
    return status.rpartition(")")[2].split()[:1] == ["Z"]


def at_fork(**hooks: Callable[[], object]) -> None:
    """Do what `os.register_at_fork` does, if the system has forks."""
    if sys.platform != "win32":
        os.register_at_fork(**hooks)


def user_name() -> str:
    """Return the user's name, or a stand-in if the system does not tell it."""
    try:
        return getpass.getuser()
    except OSError:
        if sys.platform == "win32":
            return "unknown"
        return f"uid{os.getuid()}"


def present_actor() -> str:
    """Return `user@host` of this terminal, with the client's address if it is an SSH session."""
    client = (os.environ.get("SSH_CONNECTION") or os.environ.get("SSH_CLIENT") or "").split()
    return f"{user_name()}@{socket.gethostname()}" + (f" (ssh from {client[0]})" if client else "")


def is_windows_shell() -> bool:
    """Whether the user's shell is cmd.exe or PowerShell. Git Bash and MSYS2 are recognized by `MSYSTEM`."""
    return sys.platform == "win32" and not os.environ.get("MSYSTEM")
