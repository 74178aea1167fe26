"""Times a new Python process from its start to its exit."""

import statistics
import subprocess
import sys
import time


def median_seconds(arguments: list[str], starts: int) -> float:
    """Run Python with these arguments `starts` times, after one untimed run that compiles the modules to bytecode.

    Raises:
        RuntimeError: A process failed.
    """
    _seconds(arguments)
    return statistics.median(_seconds(arguments) for _ in range(starts))


def _seconds(arguments: list[str]) -> float:
    began = time.perf_counter()
    done = subprocess.run([sys.executable, *arguments], capture_output=True, text=True)
    took = time.perf_counter() - began
    if done.returncode:
        last = (done.stderr.strip().splitlines() or ["no message"])[-1]
        raise RuntimeError(f"python {' '.join(arguments)} exited with code {done.returncode}: {last}")
    return took
