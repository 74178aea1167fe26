"""A pool for a nightly import of many pages, of which one is broken. Its clock stands at the time that it is given.

Usage: nightly.py TIME PROCESSES STORE [PLACE]. At PLACE the process is killed.
"""

import os
import sys
from datetime import datetime

from dura import Context, Cron, Dura, DurableEngine, GiveUp

app = Dura(sys.argv[3])


def now() -> datetime:
    return datetime.fromisoformat(sys.argv[1])


def reach(place: str) -> None:
    if place in sys.argv[4:]:
        os.kill(os.getpid(), 9)


def list_pages(day: int) -> list[int]:
    return list(range(1000 if day == 29 else 10))


@app.task
def import_page(page: int) -> int:
    reach(f"page {page}")
    if page == 7:
        raise GiveUp("this page is broken")
    return page


@app.task
def tell_somebody(failures: int) -> int:
    return failures


@app.task
def nightly(ctx: Context) -> int:
    assert ctx.scheduled_for is not None
    pages = ctx.step("list", list_pages, ctx.scheduled_for.day)
    reach("listed")
    imported = ctx.try_map("import", import_page, pages)
    if imported.failures:
        ctx.spawn(tell_somebody, len(imported.failures))
    reach("told")
    return sum(imported.results)


app.schedule("nightly", Cron("30 2 * * *", tz="Europe/Berlin"), nightly)

if __name__ == "__main__":
    app.use(DurableEngine(app.path, clock=now, synchronous="NORMAL"))
    app.run(processes=int(sys.argv[2]))
