"""Imports dura, and then forks a program for each request of `forked.py`. Its standard input is a socket.

    the test ──request──▶ the server ──fork──▶ a keeper ──fork──▶ the program

The keeper reports the program's id and its exit code. It kills the program if the process of the test ends first.
"""

import builtins
import dataclasses
import gc
import io
import json
import os
import runpy
import signal
import socket
import sys
import threading
import time
import types
from contextlib import suppress
from importlib import import_module
from pathlib import Path

import dura

PRELOADED = ("actions", "app", "cli", "engine", "monitor", "store", "testing", "workers")


def preload():
    package = Path(dura.__file__).parent
    for folder in PRELOADED:
        for file in sorted(package.glob(f"{folder}/**/[!_]*.py")):
            module = import_module(".".join(file.relative_to(package.parent).with_suffix("").parts))
            for value in list(vars(module).values()):
                if isinstance(value, type):
                    dataclasses.is_dataclass(value)  # This makes a dataclass of dura generate its methods.
    import_module("pytest")  # Many programs import helpers of the tests.
    runpy.run_path(str(Path(__file__).with_name("sqlite_limits.py")))["use_default_limits"]()
    gc.freeze()  # Or each collection would make the program copy the server's memory.


def serve():
    """Return a request, and the descriptors of its streams, in the process of its program."""
    with socket.socket(fileno=os.dup(0)) as requests:
        while descriptors := socket.recv_fds(requests, 1, 4)[1]:
            with suppress(ChildProcessError):
                while os.waitpid(-1, os.WNOHANG)[0]:
                    pass
            if os.fork() == 0:
                return keep(*descriptors)
            for descriptor in descriptors:
                os.close(descriptor)
    sys.exit()


def keep(reports, *streams):
    with open(reports, "rb", closefd=False) as lines:
        request = json.loads(lines.readline())
    if (program := os.fork()) == 0:
        if request["own_session"]:
            os.setsid()
        # The program says so itself, since the test may signal it and its session at once.
        signal.signal(signal.SIGINT, signal.default_int_handler)
        os.write(reports, b"%d\n" % os.getpid())
        os.close(reports)
        return request, streams
    try:
        for descriptor in streams:
            os.close(descriptor)
        threading.Thread(target=kill_when_closed, args=(reports, program)).start()
        os.write(reports, b"%d\n" % os.waitstatus_to_exitcode(os.waitpid(program, 0)[1]))
    finally:
        os._exit(0)


def kill_when_closed(reports, program):
    os.read(reports, 1)
    with suppress(ChildProcessError):
        if not os.waitpid(program, os.WNOHANG)[0]:
            os.kill(program, signal.SIGKILL)


def become(request, streams):
    """Do what the interpreter does with these arguments."""
    for number, descriptor in enumerate(streams):
        os.dup2(descriptor, number)
        os.close(descriptor)
    os.chdir(request["folder"])
    os.environ.clear()
    os.environ.update(request["environment"])
    time.tzset()
    arguments, flags = request["arguments"], set()
    while arguments[0] in ("-B", "-u"):
        flags.add(arguments.pop(0))
    sys.dont_write_bytecode = "-B" in flags or bool(os.environ.get("PYTHONDONTWRITEBYTECODE"))
    open_streams(is_buffered="-u" not in flags and not os.environ.get("PYTHONUNBUFFERED"))
    sys.path[:0] = filter(None, os.environ.get("PYTHONPATH", "").split(os.pathsep))
    main = sys.modules["__main__"] = types.ModuleType("__main__")
    main.__builtins__ = builtins
    match arguments:
        case ["-m", module, *rest]:
            sys.argv = ["-m", *rest]
            sys.path.insert(0, os.getcwd())
            runpy.run_module(module, run_name="__main__", alter_sys=True)
        case ["-c", source, *rest]:
            sys.argv = ["-c", *rest]
            sys.path.insert(0, "")
            exec(compile(source, "<string>", "exec"), vars(main))
        case [file, *_]:
            sys.argv, main.__file__ = arguments, os.path.abspath(file)
            sys.path.insert(0, os.path.dirname(os.path.realpath(file)))
            exec(compile(Path(file).read_bytes(), main.__file__, "exec"), vars(main))


def open_streams(*, is_buffered):
    sys.stdin = sys.__stdin__ = open(0, closefd=False)  # noqa: SIM115
    for number, name in enumerate(("stdout", "stderr"), start=1):
        stream = io.TextIOWrapper(
            open(number, "wb", buffering=-1 if is_buffered else 0, closefd=False),  # noqa: SIM115
            errors=getattr(sys, name).errors,
            line_buffering=name == "stderr",
            write_through=not is_buffered,
        )
        setattr(sys, name, stream)
        setattr(sys, f"__{name}__", stream)


if __name__ == "__main__":
    signal.signal(signal.SIGINT, signal.SIG_IGN)  # Ctrl-C is for pytest, whose end also ends this process.
    preload()
    become(*serve())
