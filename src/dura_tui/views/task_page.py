"""A task's page: its status, steps, attempts, errors, data, log and timeline.

The main table lists "facts". A `Fact` is the record of one row, such as a parameter, a step, a failed attempt
or a related task. A "relative" is another task that the page links to, such as a parent or a child.
"""

from collections.abc import Sequence
from dataclasses import replace
from datetime import datetime
from typing import Any, Final

from textual import on
from textual.app import ComposeResult
from textual.containers import Container, Vertical
from textual.events import DescendantFocus, Resize
from textual.widget import Widget

from dura.base.states import State
from dura.base.text.display import printable, prose_lines
from dura.monitor.format.cells import EMPTY, Cell, cell, plain
from dura.monitor.format.table import Column
from dura.monitor.lists.tasks.progress import progress_line
from dura.monitor.task.attempts import has_rounds, log_lines, log_of, run_name
from dura.monitor.task.conversation import awaited_topics, conversation_lines
from dura.monitor.task.error import (
    error_lines,
    short_path,
    traceback_lines,
)
from dura.monitor.task.explain import stack_lines
from dura.monitor.task.header import summary, why_lines
from dura.monitor.task.page import COLUMNS, FACTS, leading_key, page_facts
from dura.monitor.task.relatives import family_progress
from dura.monitor.task.steps import Fact, as_names, givable_steps
from dura.records import (
    Approval,
    Cause,
    Condition,
    Conversation,
    Progress,
    TaskDetail,
    TaskQuery,
    Want,
)
from dura_tui.actions.selection import Target
from dura_tui.app_protocol import dura_app
from dura_tui.views import timeline
from dura_tui.views.view import Hint, View, following
from dura_tui.widgets.live_table import LiveTable, Row, set_title
from dura_tui.widgets.text_view import (
    ConversationView,
    LogView,
    PageText,
    Preview,
    failure_view,
    json_view,
)
from dura_tui.widgets.wrapping import wrap

_WAYS: Final = ("conversation", "facts", "log", "timeline", "latest run")
"""The display modes of the area below the summary, in the order in which `toggle` cycles through them."""
_CONVERSATION, _FACTS, _LOG, _TIMELINE, _LATEST = _WAYS

_MIN_TIMELINE_CELLS: Final = 40
"""The width up to which the timeline competes with long names of steps."""

_WHY_LINES: Final = 4

_LOGS_READ: Final = 5
"""The number of most recent attempts whose logs are read from the store."""

_WIDE: Final = 100
"""Minimum width of the page, in columns, at which the progress bar is drawn at its full length."""


_MESSAGE_LINES: Final = 3
"""Maximum number of lines for the type and the message of the task's error."""

_TWO_COLUMNS: Final = 150
_TABLES_SHARE: Final = 0.6
"""From this width on, the texts stand beside the tables, if the tables fit into their share of the width."""

_TALL: Final = 26
_MEDIUM: Final = 20
"""From these heights on, the panes have room for any traceback, and for that of the task's current error."""

_FRONT_SHARE: Final = 0.6
"""The fraction of the height that is reserved for the pane in front."""

# Heights of panes in lines, including the title or blank line above each pane.
_MIN_TEXT_LINES: Final = 4
_MIN_TABLE_LINES: Final = 8
_WHOLE_PREVIEW: Final = 14


class _Panes(Container):
    """The container of the page's panes. Its height changes with the number of lines above it."""

    def on_resize(self) -> None:
        self.post_message(LiveTable.Fitted())


class DetailView(View):
    """The page that shows one task. Escape returns to the view from which the task was opened."""

    ABOUT = (
        "This page shows one task: its parameters, its steps in the order in which they finished, and its "
        "result. A failed step has its attempts listed below it. The task's runs are listed too if they add"
        " information, and so are its rounds (each requeue starts a new round).",
        "If the task failed, the page begins with the error and the line of your code that raised it.",
        "If the task is blocked, the page begins with the chain of causes: for example, the task waits for "
        "a child, and the child is in a slow step. Press enter on the chain to go to its last cause. For a "
        "slow step, you then see its stack.",
        "If the task has messages or streams, the page begins with a conversation: ▸ marks what the task "
        "received, and ◂ marks what it published.",
        "TOOK is the duration of one attempt. In the timeline, a step's duration includes all its attempts "
        "and retry delays. ≤ marks an upper bound: the exact duration is not known.",
        "The traceback and the log belong to the line under the cursor. The cursor follows the latest "
        "step or failure until you move it, and the log follows new lines until you scroll up. Press "
        "{last} to follow again.",
        "enter  shows the line under the cursor in full. For an error, it shows the traceback with full "
        "paths, and the run's log.",
        "{other-way}  switches to the log, then to the timeline, then to the timeline of the latest run.",
        "{send-message}  sends a message to the task.",
        "{set-result}  lets you enter the result of a failed step by hand.",
        "{debug}  copies the command that replays the task under the debugger.",
    )

    def __init__(self, *, id: str | None = None) -> None:  # noqa: A002
        super().__init__(id=id)
        self._task_id: str | None = None
        # The view starts hidden, because next to an empty list it is never given a task.
        self.visible = False
        self._last: TaskDetail | None = None
        """The task's details from the latest snapshot that had them; kept if the task is removed."""
        self._now: datetime | None = None
        """The time as of which the page was last drawn."""
        self._trail: list[str | None] = []
        """The ids of the tasks that the operator followed links through, ending with this task. Escape pops one."""
        self._way = _FACTS
        """The current display mode, one of `_WAYS`."""
        self._head = PageText(id="head")
        self._earlier: tuple[str, Progress] | None = None
        """The run's id and the first progress report seen for it, which is the baseline for its speed."""
        self.log_view = LogView(id="log")
        self.conversation = ConversationView(id="conversation")
        self.table = LiveTable[Fact](COLUMNS, empty=FACTS.empty)
        self.times = LiveTable[Fact](
            (
                COLUMNS[0],
                Column("TIMELINE", fills=True, reserved=_MIN_TIMELINE_CELLS),
                Column("TOOK / LEFT", 11, min_width=46, right=True),
            ),
            empty=FACTS.empty,
            id="times",
        )
        self._reading = Preview(id="preview")
        self._tables = Vertical(self.table, self.times, self.conversation, id="task-tables")
        self._texts = Vertical(self._reading, self.log_view, id="task-texts")
        self._panes = _Panes(self._tables, self._texts, id="panes")
        self._led_to: str | None = None
        """The key of the row for the task's current position. A cursor on that row moves along with the task."""
        self._in_times = False
        """Whether the timeline table had the focus more recently than the table of facts."""
        self._has = dict.fromkeys((_LOG, _CONVERSATION), False)
        """Whether the task has a log, and whether it has a conversation. Not every task has them."""
        self._below: object = None
        """The record of the list's selected row while this page is shown below the list; otherwise None."""

    def compose(self) -> ComposeResult:
        yield self._head
        yield self._panes

    def show_with_list(self, *, beside: bool = False, above: object = None) -> None:
        """Show this page `beside` a list, or below a list whose selected row has the record `above`, or alone.

        With a list, the page cannot take the focus. Below one, it shows the traceback, or the question or
        request that the row is about.
        """
        before, self._below = self._below, above
        self.set_class(above is not None, "-below")
        self.set_class(beside, "-beside")
        for pane in (*self._tables.children, *self._texts.children):
            pane.can_focus = above is None and not beside
        set_title(self, cell("Task", "bold"))
        if above != before and self._last is not None:
            self._follow_cursor()
            self._fit()

    def on_click(self) -> None:
        if not self.table.can_focus and self._task_id is not None:
            self.post_message(View.OpenTask(self._task_id))

    def show_task(self, task_id: str | None, *, is_read: bool = False) -> None:
        """Switch to another task, or hide the view if `task_id` is None.

        Pass `is_read` if the task has already been read and its snapshot will be shown immediately.
        """
        self._task_id = task_id
        if self._trail[-1:] != [task_id]:
            self._trail = [task_id]
        self.visible = task_id is not None
        self._last = self._earlier = self._led_to = None
        self._in_times = self._way in (_TIMELINE, _LATEST)
        self.snapshot = None
        self.log_view.clear()
        self.conversation.clear()
        self._has = dict.fromkeys(self._has, False)
        if self._way in (_LOG, _CONVERSATION):
            self._switch(_FACTS)
        self.table.reset()
        self.times.reset()
        if not is_read:  # Otherwise the lines would come back at once, and each change costs a layout.
            self._head.show_lines([])

    def want(self) -> Want:
        return Want(task_id=self._task_id)

    def task_id(self) -> str | None:
        return self._task_id

    def enter(self) -> None:
        self._fit()
        self._front.focus()

    @property
    def _front(self) -> Widget:
        if self._below is not None and self._fact is not None:
            return self._reading
        ways = {_CONVERSATION: self.conversation, _FACTS: self.table, _LOG: self.log_view}
        return ways.get(self._way, self.times)

    def toggle(self) -> bool:
        """Switch to the next display mode, skipping the log or the conversation if the task has none."""
        self._show(self._next_way)
        if self._way == _TIMELINE and (fact := self.table.record) and fact.call:
            self.times.move_to(fact.key)
        self.enter()
        self.draw_again()
        return True

    @property
    def _next_way(self) -> str:
        return following((way for way in _WAYS if self._has.get(way, True)), self._way)

    def _switch(self, way: str) -> None:
        """Switch to the display mode `way`, without taking the focus from a list beside the page."""
        has_focus = self.screen.focused is not None and self in self.screen.focused.ancestors
        self._show(way)
        if has_focus:
            self.enter()

    def _show(self, way: str) -> None:
        self._way = way
        if way != _LOG:
            self._in_times = way in (_TIMELINE, _LATEST)
        self._fit()

    def _fit(self) -> None:
        """Divide the room among the panes. It depends on the task and never on the cursor, so it stays put."""
        front, room = self._front, self._panes.size.height or self.screen.size.height
        # Below a list, the page has no cursor, so the preview is empty unless it is in front.
        needs = [
            (pane, lines)
            for pane, lines, applies in self._needs(front, room)
            if applies and (pane is front or pane is not self._reading or self._below is None)
        ]
        texts = [need for need in needs if need[0].parent is self._texts]
        least = max(_TWO_COLUMNS, self.table.whole_width / _TABLES_SHARE + 2)
        two_columns = self.size.width >= least and front in (self.table, self.times) and bool(texts)
        if two_columns:
            heights = _share(
                room, [need for need in needs if need not in texts], (self.conversation, self.times, front)
            )
            heights |= _share(room, texts, (self.log_view, self._reading))
        else:
            heights = _share(
                room, needs, (self.conversation, self.log_view, self._reading, self.times, front)
            )
        self._panes.set_class(two_columns, "-two-columns")
        for column in (self._tables, self._texts):
            column.display = any(pane in heights for pane in column.children)
            for pane in column.children:
                if pane.has_focus and pane not in heights:
                    front.focus()
                pane.display = pane in heights
                if pane in heights:
                    pane.styles.height = max(heights[pane] - pane.styles.margin.top, 1)

    def _needs(self, front: Widget, room: int) -> list[tuple[Widget, int, object]]:
        """Return the panes' wishes, the most urgent first: a pane, a height, and whether the wish applies."""
        facts, times = (each.line_count + each.styles.margin.top for each in (self.table, self.times))
        first, is_tall = int(room * _FRONT_SHARE), room >= _TALL
        # A table that is still empty gets the whole height, so that it need not scroll when its cursor is
        # first placed.
        if front is self.log_view or not self.table.keys or self._last is None:
            return [(front, room, True)]
        if front is self._reading:
            return [
                (front, self._reading.line_count + 1, True),
                (self.table, 4, True),
                (self.table, facts, True),
            ]
        if front is self.conversation:
            return [
                (front, first, True),
                (self.table, min(facts, room - first), is_tall and not self.has_class("-beside")),
            ]
        is_facts, led = front is self.table, self.table.rows.get(self._led_to or "")
        own, other, others = (facts, self.times, times) if is_facts else (times, self.table, facts)
        lines = traceback_lines(led.record.failure or "")[-room:] if led and is_facts else []
        # The preview has padding, a scroll bar and a title.
        traceback = sum(len(wrap(line, max(self.size.width - 5, 20))) for line in lines) + bool(lines)
        log = max(
            (each.log.rstrip("\n").count("\n") + 2 for each in self._last.attempts if each.log), default=0
        )
        has_failures = any(fact.failure or fact.stack for fact in self.table.records.values())
        talks = self._has[_CONVERSATION] and is_facts and is_tall
        return [
            (front, min(own, first, _MIN_TABLE_LINES), True),
            (self._reading, min(traceback, room // 2), traceback and room >= _MEDIUM),
            (self.log_view, min(log, _MIN_TEXT_LINES), log and traceback and room >= _MEDIUM),
            (front, min(own, first), True),
            (self.log_view, min(log, _MIN_TEXT_LINES), log and (is_facts or is_tall)),
            (self._reading, _MIN_TEXT_LINES + 2, has_failures and is_tall),
            (front, own, True),
            (self.log_view, min(log, _MIN_TEXT_LINES), log),
            (self.conversation, _MIN_TABLE_LINES, talks),
            (self._reading, _MIN_TEXT_LINES, traceback),
            (self._reading, traceback, traceback),
            # The timeline is worth showing even without its last line, which is the legend.
            (other, min(others - 1, _MIN_TABLE_LINES), not talks),
            (other, min(others, _MIN_TABLE_LINES), not talks),
            (self._reading, _MIN_TEXT_LINES, True),
            (other, others, not talks),
            (self._reading, _WHOLE_PREVIEW, has_failures),
            (self.log_view, min(log, room // 3), log),
            (self._reading, _WHOLE_PREVIEW, True),
        ]

    # --- drawing -----------------------------------------------------------------------------------------------------

    def draw(self, now: datetime) -> None:
        if self.snapshot is None or self._task_id is None:
            return
        detail = self.snapshot.task
        if detail is None:
            self._draw_missing()
            return
        if detail.task.task_id != self._task_id:
            return  # This snapshot has a related task, which a dialog requested.
        self._last = detail
        is_held_up = self._draw_head(detail, now)
        found, follows = page_facts(detail, now), self._follows
        if follows:
            self.table.came_back()  # The cursor follows the task, so a removed row need not linger.
        self.table.show_rows(
            [
                Row(fact.key, fact.cells, fact, is_heading=fact.is_heading, unlisted=fact.unlisted)
                for fact in found
            ],
            now,
        )
        self._has[_LOG] = any(attempt.log for attempt in detail.attempts)
        self._draw_conversation(detail, now, leads=detail.task.state != State.FAILED and not is_held_up)
        self._draw_times(detail, {fact.key: fact for fact in found}, now)
        before, self._led_to = self._led_to, leading_key(detail, found)
        if follows and self._led_to != before:
            self.table.move_to(self._led_to)
        self._now = now
        if self._below is not None:
            # Below a list, the height of the preview depends on its text, so set the text first.
            self._follow_cursor()
        self._fit()
        self._follow_cursor()

    @property
    def _follows(self) -> bool:
        """Whether the cursor follows the task's progress: the operator has not moved it, or it is on the last row."""
        fact = self.table.record
        # Before the table's first layout, the user cannot have moved its cursor.
        if fact is None or self._below is not None or not self.table.width_of(0):
            return True
        # Do not move the cursor off a related task or a question, or a key press could act on another row.
        is_at_end = fact.key == self.table.keys[-1] and not (fact.relative or fact.question)
        return is_at_end or fact.key == self._led_to

    def _draw_head(self, detail: TaskDetail, now: datetime) -> bool:
        """Draw the summary, what holds the task up, its error and its progress. Return whether it is held up."""
        width, gap = max(self.size.width - 2, 20), [EMPTY] if self.screen.has_class("-tall") else []
        head = [*summary(detail, now, width=width)]
        if why := why_lines(detail, now, dura_app(self).operator.path):
            chain = wrap(why[0], width)
            if len(chain) > _WHY_LINES:  # The end of a chain of causes matters more than its middle.
                chain[1 : 2 - _WHY_LINES] = [cell("…")]
            head += [*chain, *why[1:]]
        if error := error_lines(detail, now):
            message = wrap(error[0], width)
            if len(message) > _MESSAGE_LINES:
                message[_MESSAGE_LINES - 1 :] = [sum(message[_MESSAGE_LINES - 1 :][:2], EMPTY)]
            head += [*gap, *message, *error[1:]] if self.screen.has_class("-high") or gap else error[:1]
        if progress := self._progress(detail, now):
            head += [*gap, progress]
        self._head.show_lines(head)
        return bool(why)

    def _progress(self, detail: TaskDetail, now: datetime) -> Cell:
        last = detail.attempts[-1] if detail.attempts else None
        if last and last.progress and (self._earlier is None or self._earlier[0] != last.run_id):
            self._earlier = last.run_id, last.progress
        earlier = self._earlier[1] if self._earlier else None
        line = progress_line(detail, now, earlier, width=20 if self.size.width >= _WIDE else 10)
        return line if line and detail.task.remaining is None else family_progress(detail.family) or line

    def _draw_conversation(self, detail: TaskDetail, now: datetime, *, leads: bool) -> None:
        """Draw the conversation. If it is new and `leads`, as no error or wait matters more, bring it to the front."""
        if detail.conversation is None and not awaited_topics(detail):
            self.conversation.follow([])
            return
        is_new, self._has[_CONVERSATION] = not self._has[_CONVERSATION], True
        if is_new and self._way == _FACTS and leads:
            self._switch(_CONVERSATION)
        self.conversation.follow(conversation_lines(detail, now))

    def _draw_times(self, detail: TaskDetail, known: dict[str, Fact], now: datetime) -> None:
        width = self.times.width_of(1)
        of = timeline.scale(detail, now, latest=self._way == _LATEST)
        whole = f"round {detail.attempts[-1].round}" if has_rounds(detail) else "whole task"
        what = cell(_LATEST if self._way == _LATEST else whole, "bold cyan")
        rows = [Row("axis", (what, timeline.axis(of, width), EMPTY), Fact())]
        # Give each retry a line only if the timeline is the chosen pane, since the main table lists them too.
        in_front = self._front is self.times
        tracks = timeline.tracks(
            detail, now, each_attempt=in_front and not detail.failed_calls, each_call=in_front
        )
        # The header, the margin, the axis and the legend take four rows.
        if in_front and len(tracks) + 4 > self._panes.size.height:
            tracks = timeline.tracks(detail, now, each_attempt=False)
        drawn = {track.key: timeline.draw(track, of, width) for track in tracks if not track.words}
        for track in tracks:
            shown = (as_names(track.label), track.words or drawn[track.key], track.note)
            rows.append(Row(track.key, shown, known.get(track.key, Fact())))
        rows.append(Row("legend", (*timeline.legend(drawn.values(), width), EMPTY), Fact()))
        self.times.came_back()  # No action applies to timeline rows, so a removed row need not linger.
        self.times.show_rows(rows, now)

    def _draw_missing(self) -> None:
        self._head.show_lines(
            [
                cell(f"✗ task {printable(self._task_id or '')} is not in the store", "bold yellow"),
                cell("It was removed by a cleanup, or this is a different store."),
                cell("Its last known details are shown below." if self._last else ""),
            ]
        )

    @property
    def _fact(self) -> Fact | None:
        """The record under the cursor of the most recently focused table.

        In the conversation, this is the open question. Below a list, it is chosen to match the list's row.
        """
        if self._below is not None:
            return self._fact_for(self._below)
        if self._way == _CONVERSATION and not self.table.has_focus:
            asked = (wait.question for wait in (self._last.waits if self._last else ()) if wait.question)
            return next((Fact(question=question) for question in asked), None)
        return (self.times if self._in_times else self.table).record

    def _fact_for(self, record: object) -> Fact | None:
        """Return the fact to preview for a list's row: its question, an event waiter's parameters, or a traceback."""
        found, asked = self.table.records, getattr(record, "question", None)
        if isinstance(record, Approval) and asked is None:
            return found.get("data\0params")
        questions = (fact for fact in found.values() if fact.question is not None)
        if asked is not None:
            questions = (
                fact for fact in questions if fact.question and fact.question.event_name == asked.event_name
            )
        led = found.get(self._led_to or "")
        return next(questions, led if led and self._shows_trouble(led) else None)

    def _shows_trouble(self, fact: Fact) -> bool:
        """Whether the fact has a traceback, or the stack of a hung step. A slow step's stack does not count."""
        why = self._last.why if self._last else ()
        hangs = any(reason.cause in (Cause.HUNG, Cause.BLOCKED_LOOP) for reason in why)
        return bool(fact.failure or (fact.stack and hangs))

    def _follow_cursor(self) -> None:
        """Show the value or the traceback, and the log, of the line under the cursor."""
        detail, fact = self._last, self._fact or Fact()
        if detail is None:
            self._reading.put("", [])
            return
        if traceback := traceback_lines(fact.failure or ""):
            # Below a list, lines are scarce, and the message that ends the traceback already stands above it.
            repeats = self._below is not None and any(
                plain(line).startswith("    ") for line in traceback[-2:-1]
            )
            self._reading.put(fact.title, traceback[:-1] if repeats else traceback, end=True)
        else:
            stack = tuple(replace(frame, path=short_path(frame.path)) for frame in fact.stack)
            stored = _stored(replace(fact, stack=stack))
            self._reading.put(fact.title if stored else "", stored)
        # Until the operator selects another row, show the log of the unfinished task's current run.
        is_led = not self._in_times and self.table.key == self._led_to and detail.task.ended_at is None
        if self._has[_LOG] and (attempt := log_of(detail, None if is_led else fact.run_id)):
            is_read = attempt.attempt > detail.task.attempts - _LOGS_READ
            empty = "Nothing was logged." if is_read else f"Only the latest {_LOGS_READ} logs are read."
            self.log_view.follow(attempt.run_id, attempt.log or "", empty=empty)
            self.log_view.show_title(f"log of {run_name(attempt, detail)}")

    # --- the operator ------------------------------------------------------------------------------------------------

    def target(self) -> Target | None:
        if self._fact is not None and self._fact.relative is not None:
            return self.target_of(self._fact.relative)
        if self._last is None or (target := self.target_of(self._last.task)) is None:
            return None
        under_cursor = self._fact.question if self._fact else None
        asked = (wait.question for wait in self._last.waits if wait.question is not None)
        converses = bool(awaited_topics(self._last) or (self._last.conversation or Conversation()).messages)
        givable, step = givable_steps(self._last), self._fact.step if self._fact else None
        is_chosen = step is not None and (self._in_times or self.table.key != self._led_to)
        from_step = step if is_chosen and target.state == State.COMPLETED else None
        if step not in givable:
            # Unless the operator has selected another step, "set result" applies to the step that blocks the
            # task.
            step = None if is_chosen else next(iter(givable), None)
        unfit = self._last.unfit_payload
        return replace(
            target,
            question=under_cursor or next(asked, None),
            undo_question=undoing.event_name if (undoing := self._last.undo_question) else None,
            converses=converses,
            step=step,
            from_step=from_step,
            result_form=self._last.result_form(step or ""),
            is_given=any(each.given_by for each in self._last.checkpoints if each.name == step),
            is_payload=unfit is not None and unfit.step_name == step,
        )

    def shown_task(self) -> TaskDetail | None:
        return self._last

    def hints(self) -> list[Hint]:
        fact, read = self._fact, list[Hint]()
        if self._answers:
            read = [("enter", "answer", "screen.open")]
        elif fact and fact.leads_to:
            read = [("enter", "go there", "screen.open")]
        elif fact and (fact.relative or fact.children_of):
            read = [("enter", "open" if fact.relative else "list all", "screen.open")]
        elif fact and fact.title:
            read = [
                ("enter", "traceback" if fact.failure else "stack" if fact.stack else "read", "screen.open")
            ]
        return [("esc", "back", "screen.back"), *read, ("t", self._next_way, "screen.other_way")]

    def describe(self) -> str:
        if self._last is None:
            return ""
        task = (self._fact and self._fact.relative) or self._last.task
        return printable(f"task {task.task_id}  run {task.run_id}")

    @property
    def _answers(self) -> bool:
        """Whether the row under the cursor has a question that the operator can answer with Enter."""
        return self._fact is not None and self.can_answer(self._fact.question)

    def open(self) -> None:
        """Handle Enter: answer the selected question, open a related task, or show the row's data in full."""
        if not self.table.can_focus:
            return  # With a list, a click opens the task's page instead (see `on_click`).
        fact = self._fact
        if self._answers:
            self.post_message(View.Act("answer"))
        elif fact and (other := fact.relative.task_id if fact.relative else fact.leads_to):
            self._trail.append(other)
            self.post_message(View.OpenTask(other))
        elif fact and fact.children_of:
            self.post_message(
                View.ListTasks(TaskQuery(where=(Condition(field="parent", values=(fact.children_of,)),)))
            )
        elif fact and fact.title:
            found, log = _stored(fact), None if fact.json else self._log_of(fact)
            if log:
                found += [*([EMPTY, cell("log", "bold cyan")] if found else []), *log_lines(log)]
            source = fact.failure or fact.json or log or "\n".join(map(plain, stack_lines(fact.stack)))
            self.post_message(View.ReadValue(fact.title, found, source))

    def _log_of(self, fact: Fact) -> str | None:
        attempts = self._last.attempts if self._last else ()
        return next((attempt.log for attempt in attempts if attempt.run_id == fact.run_id), None)

    def back(self) -> bool:
        """Return to the related task from which this task was opened. Return False if there is none."""
        if len(self._trail) < 2:
            return False
        self._trail.pop()
        self.post_message(View.OpenTask(self._trail[-1] or ""))
        return True

    @on(Resize)
    @on(LiveTable.Fitted)
    def _fitted(self) -> None:
        # The timeline and the wrapped lines depend on sizes, which are not known before the first layout.
        if self._now is not None:
            self.draw(self._now)

    def cursor_moved(self, table: LiveTable[Any]) -> None:  # noqa: ARG002
        self._follow_cursor()

    @on(DescendantFocus)
    def _focus_moved(self, event: DescendantFocus) -> None:
        if event.widget in (self.table, self.times):
            self._in_times = event.widget is self.times
            self._follow_cursor()


def _share(room: int, needs: Sequence[tuple[Widget, int]], rest: Sequence[Widget]) -> dict[Widget, int]:
    """Divide the available height among panes, and return the height of each pane that is shown.

    Args:
        room: The available height in lines.
        needs: Pairs of a pane and its desired height, in order of priority. A pane may appear again with a
            larger height. Any pane but the first is left out if its first desired height does not fit.
        rest: The first of these panes that is shown gets the lines that are left over.
    """
    heights: dict[Widget, int] = {}
    left_out: set[Widget] = set()
    for pane, height in needs:
        free, has = room - sum(heights.values()), heights.get(pane, 0)
        if pane in left_out or (heights and pane not in heights and height > free):
            left_out.add(pane)
        else:
            heights[pane] = max(has, min(height, has + free))
    if (last := next((pane for pane in rest if pane in heights), None)) is not None:
        heights[last] += room - sum(heights.values())
    return heights


def _stored(fact: Fact | None) -> list[Cell]:
    """Return the full stack, traceback or JSON value of a row, as lines for display."""
    if fact is None or not fact.title:
        return []
    if fact.stack:
        return stack_lines(fact.stack)
    found = (
        failure_view(fact.failure) if fact.failure is not None else json_view(fact.json) if fact.json else []
    )
    if fact.question:
        found = [*(cell(line, "bold") for line in prose_lines(fact.question.text)), EMPTY, *found]
    return found
