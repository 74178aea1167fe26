"""Tasks that wait for people, each with a number in its parameter and in all that it waits for."""

import re

from dura import Context, Dura, WorkflowSuspended, process_task
from dura.store.waits.waits import Wait, resolve_waits_or_park
from dura_tui.dialogs.actions.progress import ProgressDialog
from support.stores.stores import rows
from tui.support.harness import caught_up, in_dialog, monitor, text, until


class Office:
    """Its tasks move only in `work`."""

    def __init__(self, engine):
        self.engine, self.tasks = engine, {}
        app = Dura(engine.db_path)
        app.use(engine)

        @app.task(name="expense")
        def expense(ctx: Context, number: str):
            ctx.wait_for_event(f"manager_ok:{number}", timeout="2d")
            ctx.wait_for_event(f"finance_ok:{number}", timeout="1d")

        @app.task(name="hire")
        def hire(ctx: Context, number: str):
            ctx.ask("team", f"team_ok:{number}")
            ctx.ask("board", f"board_ok:{number}")

        self._handlers = {**app.handlers(), "post": _post}

    def spawn(self, *names):
        for name in names:
            number = f"n{100 + len(self.tasks)}"
            self.tasks[number] = self.engine.spawn_task(name=name, params={"number": number}).task_id
        self.work()

    def work(self):
        while task := self.engine.claim_task(worker_id="worker"):
            process_task(self.engine, handlers=self._handlers, task=task)

    def approve(self, event):
        self.engine.emit_event(event_name=event, payload=1, actor="colleague")

    def written_by_the_monitor(self):
        """The events that it has emitted, and the texts of the questions that it has answered."""
        query = "SELECT event_name || ' ' || payload FROM events WHERE emitted_by != 'colleague'"
        return {WAIT.search(found)[0] for (found,) in rows(self.engine.db_path, query)}

    def cancelled(self):
        found = rows(self.engine.db_path, "SELECT task_id FROM tasks WHERE state = 'cancelled'")
        return {number for number, task_id in self.tasks.items() if (task_id,) in found}


WAIT = re.compile(r"[a-z_]+:n\d{3}")


def _post(engine, task):
    """Wait for the first of two events."""
    claim = {"run_id": task.run_id, "token": task.claim_token, "task_id": task.task_id, "lease_seconds": None}
    events = [f"{word}:{task.params['number']}" for word in ("approved", "rejected")]
    waits = [Wait(**claim, step=event, event=event, timeout_seconds=None) for event in events]
    if engine.database.write(lambda tx: resolve_waits_or_park(tx, waits)).parked:
        raise WorkflowSuspended


async def refresh(pilot):
    monitor(pilot).store.feed.read_now()
    await caught_up(pilot)


def has_dialog(pilot):
    return pilot.app.screen is not monitor(pilot).main


async def confirm(pilot, *, payload=False):
    """Go through the open dialog as it asks, until it has closed or has something to report."""
    await until(pilot, lambda: "Finding the" not in text(pilot))
    if "nothing in the selection" in in_dialog(pilot):
        return
    await pilot.press(*"".join(re.findall(r"Type (\d+) to continue", in_dialog(pilot))))
    if payload:
        pilot.app.screen.query_one("#payload").text = "1"
        await pilot.press("ctrl+s")
    await pilot.press("y")
    await until(pilot, lambda: not has_dialog(pilot) or _has_report(pilot))


def _has_report(pilot):
    is_report = isinstance(pilot.app.screen, ProgressDialog) and "esc close" in text(pilot)
    return is_report or (pilot.app.screen.query(".box") and "✗" in in_dialog(pilot))
