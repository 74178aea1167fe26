"""Follows the tasks of `story.py` in the monitor, and checks its main displays and keys at every moment."""

import re
from contextlib import contextmanager
from datetime import datetime
from itertools import pairwise

from support.processes.waiting import wait_until
from support.stores.stores import dump, rows
from tui.snapshots.story import APPROVAL, CHUNKS, RETRY, TIMEOUT, Story
from tui.support.button import LIT
from tui.support.harness import caught_up, in_dialog, monitor, running, says, table, text, tick, until

LEASES, SLEEPING, TASKS, STATE, QUEUES = "34572"
SLOW = 6
"""Seconds after which a pool has stored the name and the stack of a step."""


async def watch_story(path, engine, clock, monkeypatch, program, size):
    story = Story(engine, monkeypatch)
    with program(story):
        before = dump(path)
        async with running(path, clock, size=size) as pilot:
            assert dump(path) == before
            viewer = Viewer(pilot, story, clock)
            await watch_steps(viewer, TASKS, CHUNKS[:4])
            await watch_steps(viewer, LEASES, CHUNKS[3:])
            await read_queues_and_state(viewer)
            await extend_the_claim(viewer)
            await watch_the_retry_and_the_wait(viewer)
            await emit_the_approval(viewer)
            await requeue_the_failed_task(viewer)
            await watch_the_timeout(viewer)
    assert not viewer.wrong, "\n\n".join(f"Not true: {fact}\n{frame}" for fact, frame in viewer.wrong.items())


class Viewer:
    """Looks at frames. It collects what is wrong in them, so that one fault does not hide the next."""

    def __init__(self, pilot, story, clock):
        self.pilot, self.story, self.clock = pilot, story, clock
        self.path = story.engine.db_path
        self.wrong = {}
        self.frame, self.heading, self.rows, self.pane = "", "", [], ""

    async def look(self, *keys):
        """Press keys that do not write, and take the frame that shows the store as it is now."""
        with self.changing_nothing():
            await self.pilot.press(*keys)
            monitor(self.pilot).store.feed.read_now()
            await caught_up(self.pilot)
            await tick(self.pilot, self.clock, 0)
        self.frame = text(self.pilot)
        lines, region = self.frame.splitlines(), table(self.pilot).content_region
        self.heading, *self.rows = lines[region.y : region.bottom]
        self.pane = "\n".join(lines[region.bottom : -2])

    async def confirm(self, keys, *promises):
        """Fill in a dialog, wait until it makes these promises, and only then let it write."""
        with self.changing_nothing():
            await self.pilot.press(keys[0])
            await until(self.pilot, lambda: all(each in in_dialog(self.pilot) for each in promises))
            await self.pilot.press(*keys[1:])
            await says(self.pilot, LIT)
        await self.pilot.press("y")

    @contextmanager
    def changing_nothing(self):
        before = dump(self.path)
        yield
        assert dump(self.path) == before

    def let_pass(self, seconds):
        self.clock.advance(seconds)
        self.story.report()

    def row(self, word):
        return next((row for row in self.rows if word in row), "")

    def expect(self, fact, holds):
        if not holds:
            self.wrong.setdefault(fact, self.frame)

    def expect_in_row_and_pane(self, fact, *words):
        self.expect(fact, all(word in self.row("load") and word in self.pane for word in words))

    def lease_left(self):
        """The countdown that Leases shows, in seconds. A lease that is renewed has none, so the store tells."""
        if "renewed" in self.row("load"):
            self.expect("only the lease of a task of Dura is renewed", self.story.names_steps_early)
            return stored_lease_left(self)
        found = re.search(r"[━─] +(?:▲ )?(?:(\d+)m )?(\d+)s", self.row("load"))
        assert found, self.frame
        return 60 * int(found[1] or 0) + int(found[2])


async def watch_steps(viewer, view, steps):
    """Stay in a view during a short step, a slow one and another short one, until the fourth has begun."""
    story, name = viewer.story, "Tasks" if view == TASKS else "Leases"
    await viewer.look(view)
    heading = viewer.heading

    async def look(done, slow=None):
        await viewer.look()
        row, pane = viewer.row("load"), viewer.pane
        viewer.expect(f"{name} keeps its columns:\n{heading}", viewer.heading.split() == heading.split())
        viewer.expect(f"no column of {name} moves:\n{heading}", viewer.heading == heading)
        viewer.expect(
            f"the pane of {name} lists the latest checkpoint", re.search(rf"✓ chunk (\d…)?{done[-1]}\b", pane)
        )
        if slow:
            viewer.expect_in_row_and_pane(f"{name} names the slow step", slow)
        else:
            viewer.expect(f"the pane of {name} is after the step", f"after {done}" in pane)
            viewer.expect(f"the pane of {name} is in no finished step", f"● {done}" not in pane)
            viewer.expect(f"the row of {name} is in no step", "chunk" not in row.replace(f"after {done}", ""))
        if view == TASKS:
            viewer.expect("Tasks counts the steps", f"{CHUNKS.index(done) + 1} done" in row)
            viewer.expect("a running row has its step or its lease", re.search(rf"{slow or done}|\dm", row))
            viewer.expect("a time after a step is named", not re.search(r"chunk \d \d+[ms] ", row))
            viewer.expect("Tasks shows the timeout", re.search("2h|1h 59m", viewer.row("expense")))
        else:
            viewer.expect("Leases says which import a row is", "load users.csv" in row)
            viewer.expect("Leases counts down", viewer.lease_left() == stored_lease_left(viewer))

    for step, following in pairwise(steps):
        if step == steps[1]:
            for seconds, is_named in ((1, story.names_steps_early), (SLOW - 1, True)):
                viewer.let_pass(seconds)
                await look(steps[0], slow=step if is_named else None)
        story.go_to(f"after {step}")
        await look(step)  # The pool's last report may still name this step.
        story.go_to(f"in {following}")
        story.report()
        await look(step)


def stored_lease_left(viewer):
    [(end,)] = rows(viewer.path, "SELECT claim_expires_at FROM runs WHERE state = 'running'")
    return (datetime.fromisoformat(end) - viewer.clock()).total_seconds()


async def read_queues_and_state(viewer):
    await viewer.look(QUEUES)
    for column, count in (("READY", "·"), ("RUNNING", "1"), ("FAILED", "·")):
        cell = viewer.row("office")[viewer.heading.index(column) :][: len(column)]
        viewer.expect(f"Queues has {count} under {column}", cell.strip() == count)
    await viewer.look(STATE)
    viewer.expect("State shows the key", re.search(f"imports.*cursor.*{CHUNKS[-2]}", viewer.frame))
    viewer.story.go_to(f"after {CHUNKS[-1]}")
    await viewer.look()
    viewer.expect("State follows the value", re.search(f"imports.*cursor.*{CHUNKS[-1]}", viewer.frame))


async def extend_the_claim(viewer):
    await viewer.look(LEASES)
    left = viewer.lease_left()
    await viewer.confirm(["x", "enter"], "120")
    # The first lease is over, but no other worker can take the run.
    viewer.let_pass(left + 110)
    assert viewer.story.engine.claim_task(worker_id="rival", queue="office") is None
    await viewer.look()
    viewer.expect("the lease is longer by what the dialog said", viewer.lease_left() == 10)


async def watch_the_retry_and_the_wait(viewer):
    story = viewer.story
    story.open_gates()
    story.wait_for(story.load, "sleeping")
    viewer.let_pass(RETRY.base_seconds - 30)
    await viewer.look(TASKS)
    viewer.expect_in_row_and_pane("Tasks counts down to the retry", "retrying", "30s")
    viewer.expect("Tasks says why it retries", "OSError" in viewer.pane)
    await viewer.look(SLEEPING)
    viewer.expect(
        "Sleeping has the attempt, the error and the time",
        re.search(r"attempt 2 of \d after OSErr.* 30s +retries", viewer.row("load")),
    )
    viewer.let_pass(30)
    wait_until(lambda: rows(viewer.path, "SELECT 1 FROM waits WHERE task_id = ?", story.load))
    story.wait_for(story.load, "sleeping")
    viewer.let_pass(60)
    await viewer.look()
    viewer.expect(
        "Sleeping shows the event and its timeout", re.search(f"{APPROVAL}.* 1h 59m", viewer.row("load"))
    )
    await viewer.look(TASKS)
    viewer.expect("the pane of Tasks lists the latest checkpoint", "✓ upload" in viewer.pane)
    viewer.expect_in_row_and_pane("Tasks shows the wait and its timeout", "sleeping", "1h 59m")


async def emit_the_approval(viewer):
    story = viewer.story
    await viewer.confirm(["e", "7", "ctrl+s"], APPROVAL, "Wakes", story.load[-8:])
    story.wait_for(story.load, "failed")
    assert story.executed == [*CHUNKS, "upload", "upload", "publish"]
    assert story.engine.get_task(story.expense).state == "sleeping"
    await viewer.look()
    viewer.expect_in_row_and_pane("Tasks shows the failure", "failed", "OSError")


async def requeue_the_failed_task(viewer):
    story = viewer.story
    story.executed.clear()
    await viewer.confirm(["R", "enter"], "keeping the finished steps")
    story.wait_for(story.load, "completed")
    assert story.executed == ["publish"]
    assert story.engine.get_task(story.load).result == 7
    await viewer.look()
    viewer.expect_in_row_and_pane("Tasks shows the end", "completed")


async def watch_the_timeout(viewer):
    story = viewer.story
    viewer.let_pass(TIMEOUT - (viewer.clock() - story.began_at).total_seconds() - 20)
    await viewer.look(SLEEPING)
    viewer.expect(
        "Sleeping counts down to the timeout", re.search("approved:100.* 20s", viewer.row("expense"))
    )
    viewer.let_pass(21)
    story.wait_for(story.expense, "completed")
    assert story.engine.get_task(story.expense).result == "too late"
