"""A second process that replays the store's tasks, and reports its time and the peak of its memory."""

import json
import resource
import time
from contextlib import suppress
from pathlib import Path

from benchmarks.store import Store
from dura import Context, Dura
from dura.testing import check_deploy


def order(ctx: Context, number: int) -> None:
    for step in range(5):
        ctx.step(f"step {step}", int, number)
    ctx.wait_for_event("never")


def run(store: Store, *, tasks: int) -> dict[str, float]:
    app = Dura(store.address())
    app.task(order)
    began = time.perf_counter()
    report = check_deploy(app, store=store.address())
    seconds = time.perf_counter() - began
    if report.replayed != tasks:
        raise RuntimeError(f"{report.replayed} of {tasks} tasks were replayed")
    print(json.dumps({"seconds": seconds, "memory": _peak_bytes()}), flush=True)
    return {}


def _peak_bytes() -> int:
    """On Linux, `getrusage` would include the peak of the parent."""
    with suppress(FileNotFoundError):
        return 1024 * int(Path("/proc/self/status").read_text().partition("VmHWM:")[2].split()[0])
    return resource.getrusage(resource.RUSAGE_SELF).ru_maxrss
