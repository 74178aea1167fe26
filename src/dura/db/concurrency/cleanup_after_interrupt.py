"""Runs cleanup after an interrupt on a new thread, where a second Ctrl-C cannot stop it.

`base/runtime/locks.py` has the rules for code that Ctrl-C can interrupt.
"""

from _thread import start_new_thread
from collections.abc import Callable
from typing import Any, Final

start_clean_up: Final[Callable[[Callable[..., object], tuple[Any, ...]], int]] = start_new_thread
"""`start_clean_up(function, arguments)` calls the function on a new thread.

It raises `RuntimeError` if no thread can be started. It is not a Python function, because an interrupt can
arrive at the start of any Python function.
"""
