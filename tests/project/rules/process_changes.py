"""A program that uses dura, and prints as JSON what differs at each stage from its process before the import.

Its arguments are a store's address, and `workers`, `run` or `tamper`. It knows nothing of what dura changes.
"""

import asyncio
import atexit
import decimal
import faulthandler
import gc
import importlib
import json
import locale
import logging
import multiprocessing
import os
import random
import resource
import signal
import socket
import sys
import threading
import warnings
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from types import ModuleType

NOT_IMPORTED = {
    "antigravity",
    "this",
    "idlelib",
    "tkinter",
    "turtle",
    "turtledemo",
    "readline",
    "rlcompleter",
}
SUBMODULES = (
    "concurrent.futures.thread",
    "concurrent.futures.process",
    "multiprocessing.connection",
    "importlib.resources",
)
CACHES = {"sys.modules", "sys.lazy_modules", "sys.path_importer_cache", "linecache.cache", "tempfile.tempdir"}

GETTERS = (
    gc.isenabled, gc.get_threshold, gc.get_freeze_count, gc.get_debug, sys.getrecursionlimit, sys.getswitchinterval,
    sys.gettrace, sys.getprofile, sys.get_asyncgen_hooks, sys.get_int_max_str_digits, sys.get_coroutine_origin_tracking_depth,
    threading.gettrace, threading.getprofile, threading.stack_size, os.getcwd, os.getpgrp, socket.getdefaulttimeout,
    locale.getlocale, faulthandler.is_enabled,
)  # fmt: skip

registered = set()


def import_standard_library():
    with warnings.catch_warnings(action="ignore"):
        for name in (*sorted(sys.stdlib_module_names - NOT_IMPORTED), *SUBMODULES):
            if not name.startswith("_"):
                with suppress(ImportError):
                    importlib.import_module(name)
        found = {
            name: each for name, each in sys.modules.items() if name.split(".")[0] in sys.stdlib_module_names
        }
        for module in found.values():
            for name in (*vars(module), *getattr(module, "__all__", ())):
                with suppress(AttributeError, ImportError):
                    getattr(module, name)  # Some attributes are loaded at their first use.
    return found


def note_calls(module, name):
    """Python has no way to list what such a function has registered."""
    register = getattr(module, name)

    def noting(*args, **kwargs):
        registered.add(f"{module.__name__}.{name}")
        return register(*args, **kwargs)

    setattr(module, name, noting)


def attributes(prefix, owner):
    """Private data is left out: that is where the standard library keeps its caches and counters."""
    for name, value in list(vars(owner).items()):
        key = f"{prefix}.{name}"
        if key in CACHES or isinstance(value, ModuleType):
            continue
        if callable(value) or hasattr(type(value), "__get__") or not name.startswith("_"):
            yield key, value.copy() if type(value) in (list, dict, set) else value
        if isinstance(value, type) and f"{value.__module__}.{value.__qualname__}" == key:
            yield from attributes(key, value)


def settings():
    for getter in GETTERS:
        yield getter.__name__, getter()
    for number in signal.Signals:
        yield number.name, signal.getsignal(number)
    for name in dir(resource):
        if name.startswith("RLIMIT_"):
            yield name, resource.getrlimit(getattr(resource, name))
    for name in ("stdin", "stdout", "stderr"):
        for option in ("encoding", "errors", "line_buffering"):
            yield f"sys.{name}.{option}", getattr(getattr(sys, name), option)
        buffer = getattr(sys, name).buffer
        yield f"sys.{name}.buffer.raw.write", "write" in vars(getattr(buffer, "raw", buffer))
    os.umask(umask := os.umask(0o022))
    signal.set_wakeup_fd(wakeup := signal.set_wakeup_fd(-1))
    yield "random", random.getstate()
    yield "umask", umask
    yield "wakeup", wakeup
    yield "blocked signals", signal.pthread_sigmask(signal.SIG_BLOCK, ())
    yield "timer", signal.getitimer(signal.ITIMER_REAL)
    yield "os.environ", dict(os.environ)
    yield "decimal", repr(decimal.getcontext())
    yield "start method", multiprocessing.get_start_method(allow_none=True)
    yield "logging.disable", logging.root.manager.disable
    for name, logger in {**logging.root.manager.loggerDict, "root": logging.root}.items():
        if isinstance(logger, logging.Logger):
            state = (
                type(logger),
                logger.level,
                logger.propagate,
                logger.disabled,
                *logger.handlers,
                *logger.filters,
            )
            if state != (logging.Logger, 0, True, False):
                yield f'getLogger("{"dura" if name.startswith("dura.") else name}")', state
    for thread in threading.enumerate():
        yield "threading.Thread" if thread.daemon else thread.name.partition("_")[0], True
    for name in registered.copy():
        yield name, True


def snapshot():
    found = {key: value for name, module in modules.items() for key, value in attributes(name, module)}
    return found | dict(settings()) | dict(attributes("loop", loop)) | {"type(loop)": type(loop)}


def compare(stage):
    now = snapshot()
    # Lists compare by identity first, which NaN needs.
    changes[stage] = sorted(key for key in before.keys() | now.keys() if [before.get(key)] != [now.get(key)])


def tamper():
    json.JSONEncoder.default = repr
    threading.excepthook = print
    os.environ["TAMPERED"] = "1"
    warnings.simplefilter("ignore", UserWarning)
    signal.signal(signal.SIGHUP, print)
    logging.basicConfig()
    gc.disable()
    atexit.register(int)
    compare("tampered")


def use_dura(address, call):
    from dura import AsyncContext, Context, Dura

    compare("import")
    app = Dura(address, retention="30d")

    @app.task
    def order(ctx: Context):
        logging.getLogger("shop").warning("an order")
        ctx.sleep("nap", 0.01)
        return ctx.step("pay", lambda: 1)

    @app.task
    async def async_order(ctx: AsyncContext):
        await ctx.sleep("nap", 0.01)
        return await ctx.step("pay", lambda: 1) + await ctx.step("ship", asyncio.sleep, 0, 1)

    handles = [order.spawn(), async_order.spawn()]
    compare("spawn")

    def wait():
        assert [handle.result(timeout=300) for handle in handles] == [1, 2]

    if call == "workers":
        with app.workers(2):
            wait()
            compare("working")
    elif call == "aworkers":
        block = app.aworkers(2)
        loop.run_until_complete(block.__aenter__())
        assert [loop.run_until_complete(handle.aresult(300)) for handle in handles] == [1, 2]
        compare("working")
        loop.run_until_complete(block.__aexit__(None, None, None))
    else:

        def interrupt():
            try:
                wait()
            finally:
                os.kill(os.getpid(), signal.SIGUSR1)

        threading.Thread(target=interrupt, daemon=True).start()
        app.run(2)
    compare("after")


def compare_and_stop(*_):
    """Many settings belong to the main thread, which only a signal gets back from `app.run`."""
    compare("working")
    signal.raise_signal(signal.SIGTERM)


if __name__ == "__main__":
    address, call = sys.argv[1:]
    modules, changes = import_standard_library(), {}
    if "://" in address:
        importlib.import_module("psycopg")  # What the driver's import changes is not dura's doing.
    signal.signal(signal.SIGUSR1, compare_and_stop)
    for function in ((atexit, "register"), (os, "register_at_fork"), (sys, "addaudithook")):
        note_calls(*function)
    loop = asyncio.new_event_loop()
    if call == "aworkers":  # The thread of the loop's executor is the program's own.
        loop.set_default_executor(ThreadPoolExecutor(1))
        loop.run_until_complete(asyncio.to_thread(int))
    before = snapshot()
    if call == "tamper":
        tamper()
    else:
        use_dura(address, call)
    loop.close()
    json.dump(changes, sys.stdout)
