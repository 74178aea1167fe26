"""The monitor of commands, which act on what they read and therefore must not get a part of it."""

from dataclasses import replace

from dura.monitor import Monitor
from dura.records import Snapshot, Want


class CompleteMonitor(Monitor):
    """A monitor whose reads are complete or fail. See `Want.complete`."""

    def snapshot(self, want: Want = Want()) -> Snapshot:  # noqa: B008 - it is frozen
        return super().snapshot(replace(want, complete=True))
