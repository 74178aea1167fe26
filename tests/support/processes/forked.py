"""`Popen` and `run` for Python programs, which are forked from a process that has imported dura already.

Importing is most of what a short program costs. A forked program has a process, arguments, environment, folder and standard
streams of its own, and ends as any other program does. But it finds all of dura imported, shares its hash seed with the
other forked programs, and is not the child of the test. So a test of start-up, imports or terminals uses `subprocess`, and so
does a program that patches something before it imports dura.

Programs are forked only on Linux. Windows has no fork, and the system libraries of macOS do not survive one.
"""

import atexit
import json
import os
import select
import socket
import subprocess
import sys
from functools import cache
from pathlib import Path

import dura

_SERVER = Path(__file__).with_name("fork_server.py")


class _Forked(subprocess.Popen):
    """Takes `[sys.executable, ...]` with a file, `-m` or `-c`, and before that the flags `-B` and `-u`."""

    def _execute_child(
        self, args, executable, preexec_fn, close_fds, pass_fds, cwd, env, startupinfo, creationflags, shell,
        p2cread, p2cwrite, c2pread, c2pwrite, errread, errwrite, restore_signals, gid, gids, uid, umask,
        start_new_session, process_group,
    ):  # fmt: skip
        assert args[0] == sys.executable
        assert not any((executable, preexec_fn, pass_fds, shell, gid, gids, uid)), "use subprocess for that"
        request = {
            "arguments": [os.fspath(each) for each in args[1:]],
            "folder": os.path.abspath(cwd or "."),
            "environment": dict(os.environ if env is None else env),
            "own_session": start_new_session,
        }
        streams = [own if given == -1 else given for own, given in enumerate((p2cread, c2pwrite, errwrite))]
        ours, theirs = socket.socketpair()
        with ours, theirs:
            socket.send_fds(_server(), [b"."], [theirs.fileno(), *streams])
            ours.sendall(json.dumps(request).encode() + b"\n")
            self._reports = open(ours.detach(), "rb", buffering=0)  # noqa: SIM115 - open until the program has ended
        self.pid = int(self._reports.readline())
        self._close_pipe_fds(p2cread, p2cwrite, c2pread, c2pwrite, errread, errwrite)

    def poll(self):
        return self._exit_code(within=0)

    def wait(self, timeout=None):
        if self._exit_code(within=timeout) is None:
            raise subprocess.TimeoutExpired(self.args, timeout)
        return self.returncode

    def _exit_code(self, within):
        if self.returncode is None:
            reported = select.poll()
            reported.register(self._reports, select.POLLIN)
            if reported.poll(None if within is None else max(within, 0) * 1000):
                with self._reports:
                    self.returncode = int(self._reports.readline())
        return self.returncode


def Popen(command, **options):  # noqa: N802 - it stands in for that class
    """Do what `subprocess.Popen` does. A program with a `sitecustomize` needs a new interpreter, so it gets one."""
    folders = (options.get("env") or os.environ).get("PYTHONPATH", "").split(os.pathsep)
    is_customized = any(Path(folder, "sitecustomize.py").exists() for folder in folders)
    return (_Forked if sys.platform == "linux" and not is_customized else subprocess.Popen)(
        command, **options
    )


def run(command, *, timeout, check=False, capture_output=False, **options):
    """Do what `subprocess.run` does."""
    if capture_output:
        options |= {"stdout": subprocess.PIPE, "stderr": subprocess.PIPE}
    with Popen(command, **options) as process:
        try:
            printed = process.communicate(timeout=timeout)
        finally:
            process.kill()
    done = subprocess.CompletedProcess(command, process.returncode, *printed)
    if check:
        done.check_returncode()
    return done


@cache
def _server():
    """Start the server of this process, and return the socket that leads to it."""
    ours, theirs = socket.socketpair()
    with theirs:
        # It must import the dura that is being tested, but nothing else that its first test has set for Python.
        variables = {name: value for name, value in os.environ.items() if not name.startswith("PYTHON")}
        variables["PYTHONPATH"] = str(Path(dura.__file__).parents[1])
        command = [sys.executable, "-P", _SERVER]
        process = subprocess.Popen(command, env=variables, stdin=theirs, stdout=subprocess.DEVNULL)

    @atexit.register
    def stop():
        ours.close()
        process.kill()
        process.wait()

    return ours
