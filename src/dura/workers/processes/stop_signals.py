"""Handles the signals that stop a pool, and decides whether they have caused a step's failure.

A forked child gets the earlier handlers back: `multiprocessing` ends its children by SIGTERM and then waits
for them. Python drops signals that reach a child before it is set up, so signals are blocked during a fork.

Ctrl-C in a terminal and a service manager's SIGTERM also reach the subprocesses ("programs") that steps have
started. Python code in a step does not notice the signal, so only a process with subprocesses can fail
because of it. The exception that the step then raises can be anything, and proves nothing. When in doubt, the
signal is blamed: that costs one more call of the step, whereas a wrongly recorded failure may be final.

The signal is never blamed for a subprocess that died of a SIGKILL which dura did not send. That subprocess
has usually run out of memory, and a service manager may react by stopping the pool, so the step would be
repeated forever.
"""

import signal
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from types import FrameType
from typing import Final
lazy from subprocess import CalledProcessError

from dura.base.system.processes import subprocesses
from dura.base.system.processes.processes import at_fork
from dura.base.system.processes.signals import (
    DRAIN_SIGNALS,
    STOPPED_CODES,
    block_signals,
    receiving_sigterm,
    restore_mask,
)
from dura.errors import EngineError, RetryAfter, raised_by_dura
from dura.store.claim_state.held_claim import Claim
from dura.workers.exception_text import chain_of

ECHO_SECONDS: Final = 0.2
"""A SIGTERM within this many seconds of the first is ignored as an "echo": the same request, forwarded by a
wrapper such as `uv run`.
"""

_SPREAD_SECONDS: Final = 0.05
"""Seconds by which this process may get the stop signal later than its subprocesses.

A service manager signals one process after the other.
"""

_NOTICE_SECONDS: Final = 10.0
"""The longest wait for the main thread to handle a signal, and then for the pool to begin its drain."""

_HOST_SECONDS: Final = 3.0
"""How long after a signal an application that handles it, such as a web server, may take to stop its pool."""

_KILLED_CODES: Final = (-9, 137)
"""The exit codes of a program that SIGKILL has ended, as Python and as a shell report them."""

_restorers: list[Callable[[], None]] = []
"""Functions that a forked child calls to restore the previous signal handlers."""

_fork = threading.local()


class _Seen:
    """Process-wide state about stop signals and subprocesses, kept since dura began to handle the signals."""

    signal_at: float | None = None
    looked_at = 0.0
    """The monotonic time of the main thread's last check for signals. It had handled all earlier ones by then."""
    usage: object = None
    """The resource usage of exited subprocesses, as of the last time when no signal can have ended one.

    A change shows that another has exited. None if dura does not handle signals.
    """
    has_killed_programs = False


def catch(
    numbers: Sequence[signal.Signals], handler: Callable[[int, FrameType | None], None]
) -> Callable[[], None]:
    """Set the handler of these signals. Only the main thread can. Returns a function that restores the earlier ones."""
    before = {number: signal.getsignal(number) for number in numbers}

    def handle(number: int, frame: FrameType | None) -> None:
        _Seen.signal_at = time.monotonic()
        handler(number, frame)

    def restore() -> None:
        _Seen.signal_at = _Seen.usage = None
        for number, earlier in before.items():
            signal.signal(number, signal.SIG_DFL if earlier is None else earlier)
        with suppress(ValueError):
            _restorers.remove(restore)

    _restorers.append(restore)
    try:
        for number in numbers:
            signal.signal(number, handle)
    except raised_by_dura(ValueError) as error:
        # This is not the main thread. That cannot be checked beforehand, because gevent makes greenlets look
        # like threads.
        _restorers.remove(restore)
        raise ValueError(
            f"{error}. To run workers outside the main thread, pass `handle_signals=False` and a "
            "`stop_event` to `run_workers`, or use `with app.workers():`."
        ) from None
    _Seen.signal_at, _Seen.usage = None, subprocesses.usage()
    return restore


class SignalCounter:
    """Counts the signals that stop a pool: the first one drains it, the second one ends the process."""

    def __init__(self) -> None:
        self._count = 0
        self._echoes_until = 0.0
        self.latest = 0
        """The number of the latest signal; 0 if there was none."""

    def poll_count(self) -> int:
        """Return how many stop signals have arrived. A pool asks several times a second.

        Right after the first SIGTERM, this sleeps until duplicates are no longer ignored, so that every
        signal during the drain counts.
        """
        if (left := self._echoes_until - time.monotonic()) > 0:
            time.sleep(left)
        if threading.current_thread() is threading.main_thread():
            _Seen.looked_at = time.monotonic()
        return self._count

    def note(self, number: int, times: int = 1) -> None:
        """Count a signal."""
        self._count += times
        self.latest = number

    @contextmanager
    def catching(self) -> Iterator[None]:
        """Count SIGINT, SIGTERM and Ctrl-Break inside the block. Only the main thread can."""
        restore = catch(DRAIN_SIGNALS, self._receive)
        try:
            with receiving_sigterm():
                yield
        finally:
            restore()

    def _receive(self, number: int, _frame: FrameType | None) -> None:
        if number == signal.SIGTERM:
            now = time.monotonic()
            if now < self._echoes_until:
                return
            if not self._count:
                self._echoes_until = now + ECHO_SECONDS
        self.note(number)


def note_kill() -> None:
    """Record that the exiting process is killing its subprocesses, so later step failures use up no attempt."""
    _Seen.has_killed_programs = True


def is_due_to_stop(claim: Claim, error: BaseException) -> bool:
    """Whether the application's exception may have been caused by the pool's shutdown.

    That is so if the exception's chain has a `CalledProcessError` for a subprocess that a stop signal ended.
    If dura handles the signals, any exception counts, provided that this process has received the signal and
    has a subprocess that is running or has ended since the previous failure. On Windows, it is enough that
    the process has started any subprocess since its pool began.

    This may block for a few seconds, to see whether a stop signal arrives.
    """
    pool = claim.pool
    if claim.is_cut_off():
        return True
    if pool is None or claim.policy is not None or _is_verdict(error):
        return False
    if _Seen.has_killed_programs:
        return True
    codes = _exit_codes(error)
    if not codes.isdisjoint(_KILLED_CODES):
        return False
    is_named = not codes.isdisjoint(STOPPED_CODES)
    if _Seen.usage is None:
        return is_named and _comes_true(pool.is_stopping, time.monotonic() + _HOST_SECONDS)
    (has_programs, has_zombies), usage = subprocesses.children(), subprocesses.usage()
    if is_named or has_zombies or usage != _Seen.usage:
        # The subprocess may have died before the main thread has handled the same signal, so wait for that.
        since = time.monotonic() + _SPREAD_SECONDS
        _comes_true(lambda: _Seen.signal_at is not None or _Seen.looked_at > since, since + _NOTICE_SECONDS)
        if _Seen.signal_at is None:
            _Seen.usage = usage
    elif not has_programs:
        return False
    if (signal_at := _Seen.signal_at) is None:
        return is_named and pool.is_stopping()
    # Wait for the drain to begin, or the worker would claim the same run again.
    return _comes_true(pool.is_stopping, signal_at + _NOTICE_SECONDS)


def _is_verdict(error: BaseException) -> bool:
    """Whether an exception has a known cause other than a signal, such as a timeout or a `RetryAfter`."""
    if isinstance(error, BaseExceptionGroup):
        return all(map(_is_verdict, error.exceptions))
    return isinstance(error, EngineError | RetryAfter)


def _exit_codes(error: BaseException) -> set[int]:
    """Return the exit codes of all `CalledProcessError`s in an exception's chain of causes."""
    failed = [each for each in chain_of(error) if isinstance(each, CalledProcessError)]
    return {each.returncode for each in failed if isinstance(each.returncode, int)}


def _comes_true(condition: Callable[[], bool], deadline: float) -> bool:
    while not condition():
        if time.monotonic() >= deadline:
            return False
        time.sleep(0.005)
    return True


def _before_fork() -> None:
    _fork.mask = block_signals(signal.valid_signals()) if _restorers else None


def _after_fork() -> None:
    if (mask := getattr(_fork, "mask", None)) is not None:
        restore_mask(mask)


def _after_fork_in_child() -> None:
    for restore in _restorers[::-1]:
        restore()
    _after_fork()


at_fork(before=_before_fork, after_in_parent=_after_fork, after_in_child=_after_fork_in_child)
