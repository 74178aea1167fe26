"""Times a new Python process from its start to its exit."""

import statistics
import subprocess
import sys
import time
from collections.abc import Callable


def median_seconds(arguments: list[str] | Callable[[int], list[str]], starts: int) -> float:
    """Run Python with these arguments `starts` times, after one untimed run that compiles the modules to bytecode.

    If each run needs other arguments, give a function that takes the run's number.

    Raises:
        RuntimeError: A process failed.
    """
    took = [_seconds(arguments(number) if callable(arguments) else arguments) for number in range(starts + 1)]
    return statistics.median(took[1:])


def _seconds(arguments: list[str]) -> float:
    began = time.perf_counter()
    done = subprocess.run([sys.executable, *arguments], capture_output=True, text=True)
    took = time.perf_counter() - began
    if done.returncode:
        last = (done.stderr.strip().splitlines() or ["no message"])[-1]
        raise RuntimeError(f"python {' '.join(arguments)} exited with code {done.returncode}: {last}")
    return took
