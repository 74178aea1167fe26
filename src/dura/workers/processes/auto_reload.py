"""Restarting a program of workers when Python files change, for development.

The reloader imports none of the program, so no error in it can end the reloader. The program runs apart from
the terminal's signals: Ctrl-C reaches only the reloader, which passes it on. If both got it, the program
would count two signals, and not drain.
"""

import logging
import os
import signal
import time
from collections.abc import Generator, Sequence
from contextlib import closing, suppress
from importlib.util import cache_from_source
from pathlib import Path
from typing import Final

from dura.base.argument_checks import check_iterable, check_seconds
from dura.base.log import logger_of
from dura.base.system.processes.subprocesses import GuardedProgram
from dura.errors import InvalidValue, PoolFailed, shown
from dura.workers.pool import SHUTDOWN_GRACE_SECONDS
from dura.workers.processes.stop_signals import ECHO_SECONDS, SignalCounter

logger = logger_of("dura.workers")

_CHECK_SECONDS: Final = 0.1
"""How often the reloader checks for signals, and whether the program runs."""

_EXIT_SECONDS: Final = 15.0
"""How long the program may take after its grace period, before it is killed. A pool kills its own processes earlier."""

_FAILED_WATCHES: Final = 20
"""How many times in a row watching may fail, before the reloader does."""

_IGNORED: Final = {"__pycache__", "site-packages", "dist-packages", "node_modules"}


def run_reloading(
    command: Sequence[str], paths: Sequence[str | Path], *, grace: float = SHUTDOWN_GRACE_SECONDS
) -> int:
    """Start a program that runs workers as a child process, and restart it whenever a `.py` file changes.

    This is what `dura worker --reload` does. Call it on the main thread. It needs the package `watchfiles`,
    which dura's extra `reload` installs. On network drives, and in some folders that are shared with
    containers, the operating system does not report changes. Set the environment variable
    `WATCHFILES_FORCE_POLLING=1` there.

    When a file changes, the program gets SIGTERM, and it is started again as soon as it has ended. If the
    program ends by itself, it is started again at the next change. If your process gets SIGINT or SIGTERM,
    the function passes the signal on to the program, and returns. If your process is killed, the program gets
    SIGTERM. Ctrl-Z does not reach the program.

    On Windows, the program's pool is asked to stop as if it had got SIGTERM, and a program that has no
    running pool is killed. The program is also killed if your process is killed. Stop it with Ctrl-C rather
    than Ctrl-Break. Ctrl-Break reaches both processes, so it cuts the drain short as a second signal does.

    Args:
        command: The program and its arguments, as a list of strings.
        paths: The folders to watch, including the folders below them. Hidden files and folders, links to
            folders, `site-packages` and `node_modules` are ignored.
        grace: The program's grace period, in seconds. It is killed if it has not ended 15 seconds after that.
            Let the program pass the same `grace` to `app.run`, which would otherwise wait for longer.

    Returns:
        The exit code of the program that was started last, or 128 plus the signal's number if a signal has
            ended it.

    Raises:
        ImportError: `watchfiles` is not installed.
        InvalidValue: The command is not a list of words, or a path is not a folder.
        OSError: The command cannot be started.
        PoolFailed: The folders cannot be watched.
    """
    words = list(check_iterable(command, "command"))
    if not words:
        raise InvalidValue("command is empty. Give the program and its arguments.")
    folders = [Path(path).resolve() for path in check_iterable(paths, "paths")]
    if not folders or not all(folder.is_dir() for folder in folders):
        raise InvalidValue(f"paths must be one or more folders that exist, not {shown(paths)}")
    patience = check_seconds(grace, "grace") + _EXIT_SECONDS
    signals = SignalCounter()
    with signals.catching(), closing(_changes(folders)) as changes:
        next(changes)  # The watching starts here, so that the program misses no change.
        while True:
            program = GuardedProgram(words)
            try:
                changed = _next_change(changes, program, signals)
            finally:
                code = _stop(program, signals, patience)
            # Collect the changes made during the stop. The restarted program sees them, so they need no
            # further restart.
            while not signals.poll_count() and (more := next(changes)):
                changed |= more
            _remove_bytecode(changed)
            if signals.poll_count():
                return code


def _stop(program: GuardedProgram, signals: SignalCounter, patience: float) -> int:
    """Stop the program gracefully, and return its exit code.

    The program gets a second signal, which cuts its drain short, only if the reloader has received two.
    """
    deadline, sent = time.monotonic() + patience, 0
    while (code := program.exit_code()) is None:
        if time.monotonic() > deadline:
            logger.warning("the workers did not stop in time and are being killed")
            program.kill()
        elif sent < max(signals.poll_count(), 1):
            if sent and signals.latest == signal.SIGTERM:
                # Otherwise the program would ignore this SIGTERM as a duplicate of the first.
                time.sleep(2 * ECHO_SECONDS)
            program.ask_to_stop(signals.latest or signal.SIGTERM)
            sent += 1
        time.sleep(_CHECK_SECONDS)
    return code


def _changes(roots: list[Path]) -> Generator[set[Path]]:
    """Several times a second, yield the set of Python files that have changed, which is usually empty."""
    try:
        from watchfiles import Change, watch
    except ImportError as error:
        raise ImportError(
            "reloading needs watchfiles: run `pip install watchfiles`, or install dura with its extra: "
            'pip install ".[reload]" in a checkout'
        ) from error
    logging.getLogger("watchfiles").setLevel(logging.WARNING)  # It would log every write to a store.
    folders, files = _scan(roots)
    failures = 0
    while True:
        # A recursive watch would use up the system's watches on virtual environments. It would also miss changes:
        # it skips the folders that follow an unreadable one, and reports a file under the name of any link to its
        # folder. With a filter, `watch` would yield nothing for as long as other files keep changing, such as
        # those of a busy store.
        batches = watch(
            *folders,
            recursive=False,
            watch_filter=None,
            rust_timeout=int(_CHECK_SECONDS * 1000),
            yield_on_timeout=True,
        )
        watched, before = folders, files
        try:
            for number, batch in enumerate(batches):
                names = {name for _, name in batch}
                of_folders = any(name in watched or os.path.isdir(name) for name in names)
                # The first scan finds what has changed while nothing was watched.
                if number == 0 or of_folders or any(name.endswith(".py") for name in names):
                    folders, files = _scan(roots)
                yield {Path(name) for name, _ in before.items() ^ files.items()}
                before, failures = files, 0
                if folders != watched or any(
                    change == Change.added and name in watched for change, name in batch
                ):
                    break
        except (OSError, RuntimeError) as error:
            # A folder may just have been removed, or a file been given a name that is not UTF-8.
            folders, failures = _scan(roots)[0], failures + 1
            if failures == _FAILED_WATCHES:
                raise PoolFailed(
                    f"{', '.join(map(str, roots))} cannot be watched for changes: {error}. If the system's "
                    "limit on watched files is the cause, set WATCHFILES_FORCE_POLLING=1."
                ) from error
        finally:
            batches.close()


def _scan(roots: list[Path]) -> tuple[set[str], dict[str, tuple[int, int, int]]]:
    """Return the readable folders that are not ignored, and the (ctime, mtime, size) of each Python file."""
    folders, files = set(), {}
    for root in roots:
        for folder, below, names in os.walk(root):
            folders.add(folder)
            below[:] = [name for name in below if not name.startswith(".") and name not in _IGNORED]
            for name in names:
                if name.endswith(".py") and not name.startswith("."):
                    with suppress(OSError):
                        status = os.stat(file := os.path.join(folder, name))
                        files[file] = (status.st_ctime_ns, status.st_mtime_ns, status.st_size)
    return folders, files


def _next_change(changes: Generator[set[Path]], program: GuardedProgram, signals: SignalCounter) -> set[Path]:
    """Wait until files change, and return them. Return an empty set if a stop signal arrives first."""
    running = True
    while not signals.poll_count():
        if changed := next(changes):
            logger.warning("%s changed; restarting the workers", min(changed))
            return changed
        if running and (code := program.exit_code()) is not None:
            running = False
            logger.warning("the workers exited with code %d; they will restart when a file changes", code)
    return set()


def _remove_bytecode(files: set[Path]) -> None:
    """Delete the cached bytecode of the files.

    Python would reuse it if a file has the same size and was modified within the same second.
    """
    for file in files:
        with suppress(OSError):
            os.unlink(cache_from_source(str(file)))
