"""Acts as a minimal init process, like `tini`, when dura is process 1 of a container.

Linux drops the signals for which process 1 has no handler, and makes it the parent of all orphans. A worker
cannot reap the orphans itself, since it would also take the exit codes of the programs that its steps wait
for.
"""

from __future__ import annotations

import os
import signal
import sys
import threading
from typing import Final

_FROM_TERMINAL: Final = 0x80
"""`SI_KERNEL`, the `si_code` of a signal that the terminal caused, such as the SIGINT of Ctrl-C."""


def fork_if_first_process() -> None:
    """If this is process 1 of a container, fork, and return only in the child.

    The parent forwards signals, reaps orphans, and exits with the child's exit code.
    """
    if sys.platform == "linux" and os.getpid() == 1 and threading.active_count() == 1:
        has_terminal, numbers = os.isatty(0), signal.valid_signals()
        signal.signal(signal.SIGCHLD, signal.SIG_DFL)
        before = signal.pthread_sigmask(signal.SIG_BLOCK, numbers)
        if (child := os.fork()) == 0:
            if not has_terminal:
                # Leave the parent's process group, or a signal to that group would arrive twice: directly and
                # forwarded.
                os.setpgid(0, 0)
            signal.pthread_sigmask(signal.SIG_SETMASK, before)
            return
        while True:
            received = signal.sigwaitinfo(numbers)
            if received.si_signo == signal.SIGCHLD:
                while (ended := os.waitpid(-1, os.WNOHANG))[0]:
                    if ended[0] == child:
                        code = os.waitstatus_to_exitcode(ended[1])
                        os._exit(code if code >= 0 else 128 - code)
            elif not (has_terminal and received.si_code == _FROM_TERMINAL):
                os.kill(child, received.si_signo)
