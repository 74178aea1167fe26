"""Cleaning up after an interrupt, where the next one cannot reach. CONTRIBUTING.md has the rules."""

from __future__ import annotations

from _thread import start_new_thread
from collections.abc import Callable
from functools import partial
from typing import Any, Final

start_clean_up: Final[Callable[[tuple[Callable[..., object], tuple[Any, ...]]], int]] = partial(
    start_new_thread, start_new_thread
)
"""`start_clean_up((function, arguments))` calls the function on a new thread. Raises `RuntimeError` if no thread can be started.

It is not a Python function, because an interrupt can come at the start of one.

In Python 3.11, a new thread has the id of its creator until it runs. So it can receive an exception that
`PyThreadState_SetAsyncExc` sends to the creator, as libraries for timeouts do, and end before its first line. Therefore the first
thread only starts a second one: it runs no Python code, so it raises nothing.
"""
