"""Adding a line to a file that other processes add to as well. As a program, it notes itself in `ledger` and waits."""

import os
import sys
import time
from pathlib import Path


def append(file: Path, line: str) -> None:
    if sys.platform == "win32":
        import _winapi

        # The mode "a" seeks first and writes then. Only a handle that may do nothing but append does both at once.
        may_append, shared, open_always = 0x100004, 7, 4
        handle = _winapi.CreateFile(str(file), may_append, shared, 0, open_always, 0, 0)
        _winapi.WriteFile(handle, f"{line}\n".encode())
        _winapi.CloseHandle(handle)
    else:
        with file.open("a") as opened:
            opened.write(f"{line}\n")


if __name__ == "__main__" and not Path("go").exists():
    append(Path("ledger"), f"program {os.getpid()}")
    for _ in range(6000):
        time.sleep(0.1)
