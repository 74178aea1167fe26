"""The lists of tasks, leases, sleeping runs, approvals, events, workers, schedules and the audit log."""

from collections import Counter
from dataclasses import replace
from typing import Final

from textual.app import ComposeResult

from dura.base.reserved_names import schedule_key
from dura.base.states import State
from dura.base.text.case_folding import contains
from dura.base.text.display import plural, printable, short_id
from dura.base.text.display_zone import date_and_time
from dura.filters.formatter import quoted
from dura.monitor import store_summary
from dura.monitor.format.cells import FAINT, GLYPHS, STYLES, Cell, cell, plain
from dura.monitor.format.format_values import at_least, attempt_of, audit, compact, rate, who_lost
from dura.monitor.format.print_tables import to_text
from dura.monitor.format.table import CellContext, Column
from dura.monitor.format.task_labels import label, task_cell, with_id
from dura.monitor.lists.store.audit import AUDIT
from dura.monitor.lists.store.queues import shown_totals
from dura.monitor.lists.store.schedules import SCHEDULES, facts
from dura.monitor.lists.store.workers import (
    PRESENCES,
    WORKERS,
    lease_cells,
    lost_cells,
    pool_of,
    pool_words,
    presence_of,
)
from dura.monitor.lists.tasks.describe_wait import failed_attempt
from dura.monitor.lists.tasks.events_and_approvals import (
    APPROVALS,
    EVENTS,
    EventLine,
    answer_in,
    event_lines,
    heading,
)
from dura.monitor.lists.tasks.leases_and_sleepers import LEASES, LEASES_ON_NARROW_SCREEN, SLEEPING
from dura.monitor.lists.tasks.progress import in_progress
from dura.monitor.lists.tasks.tasks import AGE_ORDERS, tasks_with
from dura.monitor.task.explain import where
from dura.records import (
    Approval,
    AuditQuery,
    AuditRow,
    AwaitedEvent,
    Condition,
    EventRow,
    Lease,
    LostRun,
    ScheduleRow,
    Sleeper,
    Snapshot,
    TaskPage,
    TaskQuery,
    TaskRow,
    Waiter,
    Want,
    WorkerRow,
)
from dura.records.monitor.queries import states_of_order
from dura_tui.actions.selection import Selection, Target
from dura_tui.views.build_selection import all_tasks
from dura_tui.views.list_view import ListView, PagedView
from dura_tui.views.row_to_target import task_target
from dura_tui.views.view import Hint, View
from dura_tui.widgets.filter_line import total
from dura_tui.widgets.live_table import LiveTable, Row, set_size
from dura_tui.widgets.text_view import PageText, json_view
from dura_tui.widgets.title_and_footer import Line
from dura_tui.widgets.wrapping import wrap

PAGE: Final = 200
"""The number of rows on a page."""

_NARROW: Final = 100
"""Below this width, a list has short bars for finished steps, and its caption has only the states' symbols."""

_WIDE: Final = 150
"""Minimum width of the list, in columns, at which a row also shows the task's earlier failure."""


class TasksView(PagedView[TaskRow, TaskQuery]):
    """The view that lists all tasks, one page at a time."""

    TABLE = tasks_with()
    ORDER = "newest first"
    HAS_TASKS = True
    NOUN = "task"
    WILL_APPEAR = "Every task that is spawned appears here, with its state and progress."
    ABOUT = (
        "This view lists all tasks, one page at a time.",
        "STATE is the task's current state. ✓ marks a failure that was acknowledged.",
        "TASK shows the task's name, its key, and the parameters that differ from those of other tasks "
        "with that name.",
        "STEPS shows the task's finished steps, or the progress that it reports. AGE is how long ago the "
        "task was spawned.",
        "NOW shows what the task is doing or waiting for. For a failed task, it shows the error. For a "
        "completed task, it shows the time from the first start to the end, including waits.",
        "The filter `ended<1h` finds the tasks that ended in the last hour, and `ended>2026-01-31 9:30` "
        "finds the tasks that ended after that time.",
        "If a search takes too long, it stops early and says so. Press {next-page} to continue the search.",
        "Sorting by 'due' lists only running and sleeping tasks, and sorting by 'took' lists only completed"
        " tasks. To list other tasks, name their state in the filter.",
    )

    def __init__(self, *, id: str) -> None:  # noqa: A002
        super().__init__(id=id)
        self._undo_questions: set[str] = set()
        """The event names of the resume-or-undo questions on all pages shown so far.

        They are kept across pages, because rows stay marked when the user turns the page.
        """

    def first_query(self) -> TaskQuery:
        sort = AGE_ORDERS.get(self.sort_now, self.sort_now or "newest")
        return TaskQuery(where=self.where, sort=sort, limit=PAGE)

    def want(self) -> Want:
        return Want(tasks=self.query_now)

    def show_rows(self, context: CellContext) -> int:
        page, width = context.snapshot.tasks, self.size.width
        assert page is not None
        self._undo_questions.update(page.undo_questions)
        if not self.where and (self.states or self.has_pages):
            self.table.empty = f"No task is {' or '.join(self.states) or 'on this page'}."
        table = tasks_with(is_wide=width >= _WIDE, is_narrow=width < _NARROW)
        self.table.show_records(table, page.tasks, context)
        return len(page.tasks)

    def counts(self, context: CellContext, shown: int) -> list[Cell]:
        snapshot, page, in_all = context.snapshot, context.snapshot.tasks, self._counted
        assert page is not None
        if in_all is not None:
            span = f"{self.span(shown)} of {'' if snapshot.counts_exact else 'at least '}{in_all:,}"
        else:
            span = self.span(shown) + ("" if not page.next_page else " and more" if shown else " so far")
        found = [
            cell(span if shown or in_all != 0 else "no task", "bold"),
            () if self.sort_now else cell(self.ORDER, FAINT),
        ]
        if page.sorted_of is not None:
            which = "next due" if self.query_now.sort.endswith("due") else "newest"
            found.append(cell(f"of the {which} {page.sorted_of:,}", "yellow"))
        # The first page often has only completed tasks, so count the others.
        totals = shown_totals(snapshot) if snapshot.counts_exact and not (self.where or self.sort_now) else {}
        for state in (State.PENDING, State.RUNNING, State.SLEEPING, State.FAILED):
            if count := totals.get(state):
                name = f" {state}" if self.size.width >= _NARROW else ""
                found.append(cell(f"{GLYPHS[state]} {compact(count)}{name}", STYLES[state]))
        return found

    @property
    def stopped_early(self) -> bool:
        # If only the newest tasks were sorted, the caption says so, and omits the "stopped early" warning.
        return super().stopped_early and isinstance(self.page, TaskPage) and self.page.sorted_of is None

    @property
    def states(self) -> tuple[str, ...]:
        return states_of_order(self.query_now)

    @property
    def sorts(self) -> dict[str, Column]:
        return super().sorts | {
            "due": Column("NEXT", sort="due"),
            "error": Column("LATEST FAILURE", sort="error"),
            "took": Column("completed tasks, the slowest first", largest_first=True),
        }

    @property
    def _counted(self) -> int | None:
        """The number of matching tasks according to the snapshot's counts; None if the filter needs a search."""
        states = (Condition(field="state", values=self.states),) if self.states else ()
        return total(self.snapshot.counts, (*self.where, *states)) if self.snapshot else None

    @property
    def total(self) -> int | None:
        is_exact = self.snapshot is not None and self.snapshot.counts_exact
        return (self._counted if is_exact else None) or super().total

    def target_of(self, record: TaskRow) -> Target | None:
        return task_target(record, self._undo_questions)

    def matching(self) -> Selection:
        return all_tasks(self.query_now, self.all_of("tasks"), self.total)

    def describe_row(self, record: TaskRow, snapshot: Snapshot) -> str:  # noqa: ARG002
        shown = f"{plain(task_cell(record))}  {short_id(record.task_id)}"
        if retry := record.next_retry:
            step = f"step {retry.step_name}  " if retry.step_name else ""
            return f"{shown}  {step}{plain(failed_attempt(record, retry.reason))}"
        error = plain(failed_attempt(record, record.error)) if record.error else ""
        return f"{shown}{'  acknowledged' if record.acknowledged else ''}  {error}".rstrip()

    def list_tasks(self, query: TaskQuery) -> None:
        """Replace the filter with the query's conditions, and keep the current sort order."""
        if query.conditions != self.where:
            self.filter_by(query.conditions)

    def order_changed(self) -> None:
        self.ask()  # The store sorts this list, so it must be read again.


MAX_LEASES_WITH_STEPS: Final = 100
"""Maximum number of runs whose steps are counted per refresh. The leases that expire first are chosen."""


class LeasesView(ListView[Lease]):
    """The view that lists running tasks with their leases."""

    TABLE = LEASES
    ORDER = "soonest expiry first"
    LIMIT = 500
    STATE = State.RUNNING
    HAS_TASKS = True
    NOUN = "run"
    ALL = "running runs"
    WILL_APPEAR = "Running tasks appear here, with the time left on their leases."
    ABOUT = (
        "This view lists the tasks that are running. Each has a lease, which reserves the task for one "
        "worker for a limited time. If the lease expires, another worker continues the task.",
        "EXPIRES IN is the time left on the lease, and the lease that expires first is at the top. The "
        "bar beside the countdown shrinks during the last two minutes. If the worker has died, the bar is "
        "red at once.",
        "STEP is the step that is running now, or the step that finished last. It is red if the step "
        "hangs, and begins with '✗ gone' if the worker has died.",
        "STEPS shows the task's finished steps, or the progress that it reports. Steps are counted only "
        f"for the {MAX_LEASES_WITH_STEPS} tasks whose leases expire first.",
        "AT EXPIRY says what happens to a task if its lease expires. Normally the task runs again, and the "
        "column is hidden if that is true of every task. 'fails' means that the task would fail, because it"
        " has lost its worker too often. 'renewed' means that the lease is not expected to expire, because "
        "the worker renews it automatically.",
        "On a wide screen, CRASHES shows how often the run has lost its worker, and how many such losses "
        "are allowed.",
    )

    def want(self) -> Want:
        # Also read `holdups`, which identify hung steps, and the task rows, which have each task's progress.
        tasks = TaskQuery(state=State.RUNNING, where=self.where, sort="due", limit=MAX_LEASES_WITH_STEPS)
        return replace(super().want(), holdups=True, tasks=tasks)

    def show_rows(self, context: CellContext) -> int:
        leases = self.in_order(context.snapshot.leases)
        self.table.show_records(
            LEASES_ON_NARROW_SCREEN if self.size.width < _NARROW else self.TABLE, leases, context
        )
        return len(leases)

    def describe_row(self, record: Lease, snapshot: Snapshot) -> str:
        step = next((f"  step {each.step_name}" for each in record.in_progress if each.step_name), "")
        task = label(record)
        return f"{self.first_of(snapshot.totals().get(State.RUNNING))}{task}  worker {record.worker_id}{step}"


class SleepingView(ListView[Sleeper]):
    """The view that lists sleeping and waiting tasks."""

    TABLE = SLEEPING
    ORDER = "soonest due first"
    LIMIT = 500
    STATE = State.SLEEPING
    HAS_TASKS = True
    NOUN = "run"
    ALL = "sleeping runs"
    WILL_APPEAR = "Tasks that sleep or wait appear here, with the time until they are due."
    ABOUT = (
        "This view lists the tasks that sleep or wait. The task that is due first is at the top.",
        "DUE IN is the time until the task is due. For a retry, that is when the next attempt starts. The "
        "bar beside the countdown shows how much of the wait is left. If the start of the wait is not "
        "known, the bar shrinks during the last two minutes.",
        "CAUSE says why the task is sleeping, and WAITS FOR gives the details. For a retry, the row names "
        "the attempt that failed.",
        "{wake}  wakes a task that is delayed, is deferred, or waits for a retry. It does not work on a "
        "task that sleeps because its own code called sleep.",
        "{emit-event}  emits the event that a task waits for. If the event is never emitted, the task waits"
        " until its timeout.",
    )

    def __init__(self, *, id: str) -> None:  # noqa: A002
        super().__init__(id=id)
        # Each retry is a new run, so follow the task.
        self.table.subject_of = lambda sleeper: sleeper.task_id

    def ended_wait(self, key: str | None) -> None:
        """Move the cursor off the row whose wait the operator has just ended.

        The row may soon show the run's next wait, which a repeated key press must not end by accident.
        """
        self.table.leave_row(key)

    def describe_row(self, record: Sleeper, snapshot: Snapshot) -> str:
        due = f"due {date_and_time(record.due_at)}" if record.due_at else "no deadline"
        if attempt := record.activity.attempt:
            due = f"{attempt_of(*attempt)} {due}"
        task = label(record)
        return f"{self.first_of(snapshot.totals().get(State.SLEEPING))}{task}  {due}"


class ApprovalsView(ListView[Approval]):
    """The view that lists open questions, and runs that wait for an event."""

    TABLE = APPROVALS
    ORDER = "soonest expiry first"
    LIMIT = 500
    STATE = State.SLEEPING
    HAS_TASKS = True
    NOUN = "wait"
    ALL = "waiting runs"
    WILL_APPEAR = "Tasks appear here while they wait for an answer or an event."
    ABOUT = (
        "This view first lists the questions that tasks ask, and then the runs that wait for an event. In "
        "each group, the task that times out first is at the top.",
        "EXPIRES IN is the time until the task stops waiting, and AGE is how long it has waited.",
        "WAITS FOR shows the question, or the name of the event.",
        "dura cannot tell which events are meant to come from people, so it lists all awaited events. To "
        "narrow the list, press {filter} and type part of a name, such as 'approved:'.",
        "enter  answers a question. For an event, it opens the waiting task.",
        "{other-way}  opens the task that asks the question.",
        "{emit-event}  emits the event that a run waits for. The payload is filled in from a template. If "
        "there is no template, it is based on the latest event with a similar name.",
        "To define a template, store it in the state namespace `templates`. Its key is the event's name, "
        "or the beginning of that name up to a ':' or '/'.",
    )

    def counts(self, context: CellContext, shown: int) -> list[Cell]:
        """Count the questions and the waits for events, since the tab counts only questions."""
        snapshot = context.snapshot
        asked, others = snapshot.waiting_questions, (snapshot.waiting or 0) - snapshot.waiting_questions
        waits = f"{at_least(plural(others, 'wait'), snapshot.waiting_capped)} for an event"
        return super().counts(context, shown) or [
            cell(plural(asked, "open question"), "bold") if asked else (),
            cell(waits, FAINT if asked else "bold") if others else (),
        ]

    def open(self) -> None:
        """Open the answer dialog if the row has a question to answer, or else the task's page."""
        if self._answers:
            self.post_message(View.Act("answer"))
        else:
            super().open()

    @property
    def _answers(self) -> bool:
        """Whether the row under the cursor has a question that the operator can answer with Enter."""
        return self.table.record is not None and self.can_answer(self.table.record.question)

    def toggle(self) -> bool:
        """Open the page of the task that asks the selected question. Return False if the row has no question."""
        row = self.table.record
        asks = row is not None and row.question is not None
        if asks:
            super().open()
        return asks

    def hints(self) -> list[Hint]:
        if not self._answers:
            return super().hints()
        return [("enter", "answer", "screen.open"), ("t", "task", "screen.other_way"), *super().hints()[1:]]

    def describe_row(self, record: Approval, snapshot: Snapshot) -> str:
        task = label(record)
        if record.question is not None:
            return f"{task}  {plain(heading(record.question, snapshot.taken_at))}"
        end = "waits without a deadline"
        if record.timeout_at is not None:
            time = date_and_time(record.timeout_at)
            end = f"at {time} the step times out and the task continues without an answer"
        first = self.first_of(snapshot.waiting, capped=snapshot.waiting_capped)
        return f"{first}{task}  event {record.event_name}  {end}"


class EventsView(ListView[EventLine]):
    """The view that lists awaited events with the runs that wait for them, followed by emitted events."""

    TABLE = EVENTS
    ORDER = "soonest deadline, then latest emitted"
    LIMIT = 200
    NOUN = "event"
    ALL = "awaited events"
    WILL_APPEAR = "Events appear here when they are emitted, or when a task waits for one."
    ABOUT = (
        "This view first lists the events that runs are waiting for, with the next deadline at the top. "
        "Emitted events follow, the latest first. Each event can be emitted only once.",
        "WAITERS / PAYLOAD shows the runs that wait for an event, or the payload of an emitted event. If "
        "many runs wait, only the first ones are listed.",
        "TIMEOUT / AGE shows when the next wait times out, or how long ago the event was emitted.",
        "enter  opens the task of a waiting run, or shows the payload of an emitted event.",
    )

    def show_rows(self, context: CellContext) -> int:
        waits, emitted = context.snapshot.awaited, context.snapshot.events
        self.table.show_records(
            EVENTS, event_lines([*self.in_order(waits), *self.in_order(emitted)]), context
        )
        return max(len(waits), len(emitted))

    @property
    def lists_every_wait(self) -> bool:
        return self.snapshot is not None and not (
            self.stopped_early or self._is_full(len(self.snapshot.awaited))
        )

    def task_id(self) -> str | None:
        line = self.table.record
        if isinstance(line, AwaitedEvent) and line.waiters:
            return line.waiters[0].task_id
        return line.task_id if isinstance(line, Waiter) else None

    def open(self) -> None:
        line = self.table.record
        if isinstance(line, EventRow):
            title = f"payload of {_event_name(line)}"
            self.post_message(View.ReadValue(title, json_view(line.payload), line.payload or ""))
        else:
            super().open()

    def describe_row(self, record: EventLine, snapshot: Snapshot) -> str:  # noqa: ARG002
        if isinstance(record, Waiter):
            return f"{label(record)}  step {record.step_name}  event {record.event_name}"
        return f"event {_event_name(record)}"


_MAX_LOST_RUNS: Final = 5
"""Maximum number of lost runs that are listed per worker."""


class WorkersView(ListView[WorkerRow | Lease | LostRun]):
    """The view that lists workers. Below each worker are the runs that it holds or has lost."""

    TABLE = WORKERS
    ORDER = "dead workers with leases first"
    WILL_APPEAR = "Workers appear here when they start, with the tasks that they run."
    ABOUT = (
        "This view lists the workers, with the runs that each is executing or has lost. It includes every "
        "worker of a pool, even if idle, and any other worker that finished a run in the last hour. Workers"
        " that died in the middle of a run come first.",
        "PRESENCE says whether the worker is alive. 'gone' means that its process ended without a clean "
        "stop. 'blocked' means that an async task is blocking its pool's event loop. If a worker has not "
        "registered itself in the store, dura cannot always tell whether it is alive.",
        "Other pools take over the runs of a worker that is gone, at the latest when the leases expire.",
        "HOLDS counts the runs that are reserved for the worker (its leases), and DOING shows what the "
        "worker is running now.",
        "SINCE is the time since the worker last did something. If no activity is known, it is the time "
        "since the worker's pool started or stopped.",
        "On a wide screen, EXPIRES is the time until the worker's first lease expires, and PER MIN is how "
        "many runs it ends per minute. DONE/H and FAILED/H count its completed and failed runs of the "
        "last hour.",
        "The last line shows the sizes of the store's file and its write-ahead log.",
        "enter  opens the task of the run under the cursor.",
    )

    def panes(self) -> ComposeResult:
        yield self.table
        yield Line(id="file")

    def _workers(self, snapshot: Snapshot) -> list[WorkerRow]:
        found = (worker for worker in snapshot.workers if contains(worker.worker_id, self.text or ""))
        return self.in_order(sorted(found, key=_urgency_key))

    def show_rows(self, context: CellContext) -> int:
        snapshot, workers = context.snapshot, self._workers(context.snapshot)
        rows: list[Row[WorkerRow | Lease | LostRun]] = []
        for worker in workers:
            rows.append(Row(f"worker\0{worker.worker_id}", WORKERS.cells(worker, context), worker))
            rows += [Row(f"run\0{run.run_id}", lease_cells(run, context), run) for run in worker.holding]
            rows += [
                Row(f"lost\0{run.run_id}", lost_cells(run, context), run)
                for run in worker.lost[:_MAX_LOST_RUNS]
            ]
        self.table.show_rows(rows, context.now)
        kind = " server  " if snapshot.file.server else " file  "
        self.query_one("#file", Line).put(to_text(((kind, FAINT), *store_summary.file(snapshot))))
        return len(workers)

    def counts(self, context: CellContext, shown: int) -> list[Cell]:
        workers = self._workers(context.snapshot)
        found = Counter(presence_of(worker, pool_of(worker, context.snapshot)) for worker in workers)
        leases = plural(sum(worker.leases for worker in workers), "lease")
        return [
            cell(plural(shown, "worker"), "bold"),
            *(cell(f"{found[each]} {each}", style) for each, (_, style) in PRESENCES.items() if found[each]),
            cell(at_least(leases, any(worker.leases_capped for worker in workers)), "blue"),
            cell(f"{rate(sum(worker.per_minute for worker in workers))} runs per minute", FAINT),
            cell("counting only the latest runs", "yellow") if any(each.sampled for each in workers) else (),
        ]

    def task_id(self) -> str | None:
        record = self.table.record
        if isinstance(record, WorkerRow) and record.stale:
            return record.stale.task_id
        if isinstance(record, WorkerRow):
            runs: list[Lease | LostRun] = [*record.holding, *record.lost]
            return runs[0].task_id if runs else None
        return record.task_id if record else None

    @property
    def opens(self) -> bool:
        return self.task_id() is not None

    def describe_row(self, record: WorkerRow | Lease | LostRun, snapshot: Snapshot) -> str:
        if isinstance(record, LostRun):
            return f"{label(record)}  lost by {who_lost(record.loss)}"
        if isinstance(record, Lease):
            step = plain(in_progress(record.in_progress, snapshot.taken_at))
            return f"{label(record)}{step and f'  in {step}'}"
        if (run := record.stale) and run.stack:
            return f"still in {run.name} {short_id(run.task_id)}, seen at {plain(where(run.stack))}"
        pool = pool_of(record, snapshot)
        gone = "  its process is gone" if presence_of(record, pool) == "gone" else ""
        about = "" if pool is None else f"  pool of {pool_words(pool, snapshot.taken_at)}"
        return f"worker {record.worker_id}{gone}{about}"


def _urgency_key(worker: WorkerRow) -> tuple[int, str]:
    """Return a sort key that puts dead workers with leases first, and the other dead workers last."""
    gone = worker.presence == "gone"
    return (0 if gone and worker.leases else 2 if gone else 1), worker.worker_id


class SchedulesView(ListView[ScheduleRow]):
    """The view that lists schedules, whether registered by workers or added at run time."""

    TABLE = SCHEDULES
    ORDER = "overdue, stuck and paused first, then by name"
    LIMIT = 200
    WILL_APPEAR = "Schedules appear here, with their next due times and latest tasks."
    ABOUT = (
        "This view lists the schedules. Overdue, stuck and paused schedules come first.",
        "WHEN says at which times the schedule spawns a task, and NEXT IN is the time until the next one.",
        "LAST shows the state of the schedule's latest task, and when that task was spawned.",
        "On a wide screen, RECENT shows the states of the last ten tasks, with the latest on the right. "
        "SKIPPED counts the due times that were skipped because the previous task had not ended.",
        "A schedule is 'overdue' if it is due, but no worker that knows the schedule is running. It is "
        "'stuck' if its previous task is taking unusually long, so that new tasks are being skipped.",
        "Below the list, the schedule under the cursor is shown in words and in its stored form, with its "
        "next due times.",
        "enter  lists the schedule's tasks.",
    )

    def panes(self) -> ComposeResult:
        yield self.table
        yield PageText()

    def show_rows(self, context: CellContext) -> int:
        shown = super().show_rows(context)
        # Limit the table's height, so that the details follow its last row after one empty line.
        set_size(self.table, "max_height", self.table.steady_count + 2 if shown else None)
        self.cursor_moved(self.table)
        return shown

    def counts(self, context: CellContext, shown: int) -> list[Cell]:
        more = cell(f"the first {shown}; use a filter to find the others", "bold")
        return super().counts(context, shown) or ([more] if context.snapshot.more_schedules else [])

    def cursor_moved(self, table: LiveTable[ScheduleRow]) -> None:
        about, width = facts(table.record) if table.record else [], max(self.size.width - 2, 1)
        self.query_one(PageText).show_lines([line for fact in about for line in wrap(cell(fact), width)])

    def describe_row(self, record: ScheduleRow, snapshot: Snapshot) -> str:  # noqa: ARG002
        if record.paused_at is None:
            return f"spawns {record.task_name}"
        why = f": {record.paused_reason}" if record.paused_reason else ""
        return f"paused by {record.paused_by or 'a program'}{why}"

    def open(self) -> None:
        if (row := self.table.record) is not None:
            self.post_message(View.ShowList("tasks", f"key:{quoted(schedule_key(row.name, '*'))}"))


class AuditView(PagedView[AuditRow, AuditQuery]):
    """The view that lists operators' actions from the audit log, one page at a time."""

    TABLE = AUDIT
    ORDER = "latest first"
    WILL_APPEAR = "Actions such as cancel and requeue appear here, with who did them."
    ABOUT = (
        "This view lists the actions that operators took in this monitor, on the command line, or through "
        "an engine call with an `actor`. The latest action is at the top.",
        "AT is the time of the action, TARGET is what it was applied to, and ACTOR is who took it.",
        "CHANGE shows the state before and after the action, or the payload that was given.",
        "REASON is the reason that the operator gave. On a narrow screen, the reason is in the status line.",
        "enter  opens the task. For an event, it shows the whole audit entry.",
        "{next-page} {page-back}  show older and newer entries.",
    )

    def first_query(self) -> AuditQuery:
        return AuditQuery(where=self.where, limit=PAGE)

    def want(self) -> Want:
        return Want(audit_query=self.query_now)

    def counts(self, context: CellContext, shown: int) -> list[Cell]:  # noqa: ARG002
        if not self.has_pages:
            return [cell(f"{shown:,} {'entry' if shown == 1 else 'entries'}", "bold")]
        more = "" if not (self.page and self.page.next_page) else " and older ones" if shown else " so far"
        return [
            cell(self.span(shown) + more, "bold"),
            cell("of this page", "yellow") if self.sort_now else (),
        ]

    def copied(self) -> str | None:
        entry = self.table.record
        return entry.target if entry else None

    def open(self) -> None:
        """Open the entry's task, or list the tasks of a bulk action. An entry without a task is shown in full."""
        entry = self.table.record
        if entry is not None and entry.total is not None and entry.on_task:
            where = (Condition(field="audit", values=(entry.key,)),)
            self.post_message(View.ListTasks(TaskQuery(where=where)))
        elif entry is not None and entry.task_id is None:
            title = printable(f"{entry.action} {entry.target}")
            self.post_message(View.ReadValue(title, json_view(entry.value), entry.value))
        else:
            super().open()

    def describe_row(self, record: AuditRow, snapshot: Snapshot) -> str:  # noqa: ARG002
        if record.at is None:
            return ""
        told = audit(record.value)
        if record.name:
            told = told.replace(record.target, plain(with_id(record)), 1)
        # The reason comes first, since a narrow list has no column for it.
        reason = printable(record.reason or "")
        told = f"{date_and_time(record.at)} {told}"
        return f"because {reason}  {told.removesuffix(f', because {reason}')}" if reason else told


def _event_name(event: EventRow | AwaitedEvent) -> str:
    return "an answer" if isinstance(event, EventRow) and answer_in(event) else printable(event.event_name)
