"""What the first process of a container has to do, as `tini` does it.

Linux drops the signals for which that process has no handler, and makes it the parent of all orphans. A worker cannot wait for those
itself, since it would also take the exit codes of the programs that its steps wait for.
"""

from __future__ import annotations

import os
import signal
import sys
import threading
from typing import Final

_FROM_TERMINAL: Final = 0x80
"""`SI_KERNEL`, the code of a signal such as Ctrl-C."""


def fork_if_first_process() -> None:
    """In the first process of a container, return in a child. The parent passes signals on, reaps orphans, and exits as the child does."""
    if sys.platform == "linux" and os.getpid() == 1 and threading.active_count() == 1:
        has_terminal, numbers = os.isatty(0), signal.valid_signals()
        signal.signal(signal.SIGCHLD, signal.SIG_DFL)
        before = signal.pthread_sigmask(signal.SIG_BLOCK, numbers)
        if (child := os.fork()) == 0:
            if not has_terminal:
                os.setpgid(0, 0)  # Otherwise, a signal to the group would count twice.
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
