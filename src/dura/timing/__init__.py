"""When a schedule is due: `Cron` and `Every`, and what becomes of due times that have passed.

This package is the `__module__` of both classes. So `dataclasses` and `typing.get_type_hints` look here for
the names in their fields' annotations, and `inspect.getsource` looks for their code in its `__file__`.
"""

from __future__ import annotations

from dataclasses import KW_ONLY  # noqa: F401 - for the annotations
from datetime import timedelta  # noqa: F401 - for the annotations

from dura.timing import kinds
from dura.timing.due_times import next_times, times_to_run
from dura.timing.kinds import Cron, Every, Missed, Overlap

__all__ = ["Cron", "Every", "Missed", "Overlap", "next_times", "times_to_run"]

__file__ = kinds.__file__
