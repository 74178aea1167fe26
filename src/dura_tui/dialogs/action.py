"""The dialog of every action, for one target or many.

`y` confirms every action. Enter only leads on, in the end to the button Back, so a key that is pressed twice or held down does
nothing. For many targets, their number is typed first, and a report tells what became of each.
An action with something to choose has a subclass that adds its fields. The dialog stays open until the action is done, so that
nothing that was typed is lost when it is refused.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from dataclasses import replace
from datetime import datetime
from threading import Thread
from typing import ClassVar, Final

from rich.text import Text
from textual import on
from textual.app import ComposeResult
from textual.await_complete import AwaitComplete
from textual.binding import Binding, BindingType
from textual.containers import Horizontal, Vertical
from textual.events import DescendantFocus, Key
from textual.widget import Widget
from textual.widgets import Button, Input, OptionList, TextArea

from dura.actions.request import Outcome, Request
from dura.presentation import cells
from dura.presentation.cells import EMPTY, Cell, cell
from dura.presentation.printing import lines, to_text
from dura.records import Snapshot, Want
from dura_tui import format as fmt
from dura_tui.actions.action import Action
from dura_tui.actions.bulk import BulkOrder
from dura_tui.actions.requests import Found, Selection, Target
from dura_tui.dialogs.dialog import Dialog, DialogButton, Paragraph, put
from dura_tui.dialogs.progress import ProgressDialog
from dura_tui.reading.messages import ActionDone, CopyAsked
from dura_tui.running_app import dura_app
from dura_tui.widgets.editor import JsonEditor
from dura_tui.widgets.entry import Entry

MOST: Final = 20_000
"""Targets of one bulk action; the rest needs another one."""

_NAMED: Final = 4
_KINDS_SHOWN: Final = 4


class _Count(Entry):
    """The line for the number of targets. No number has a `y`, so that key confirms here too."""

    def check_consume_key(self, key: str, character: str | None) -> bool:
        """The key after a `y` has to wait, or a second `y` would begin the action again."""
        return key != "y" and super().check_consume_key(key, character)

    async def on_key(self, event: Key) -> None:
        if event.key == "y":
            event.stop()
            event.prevent_default()
            await self.screen.run_action("yes")


class ActionDialog(Dialog[bool]):
    """Has an action carried out. Returns True once it is done."""

    AUTO_FOCUS: ClassVar[str | None] = ""
    BINDINGS: ClassVar[list[BindingType]] = [
        Binding("ctrl+o", "copy_command", show=False),
        Binding("ctrl+s", "go_on", show=False),
        Binding("y", "yes", show=False),
        Binding("n", "leave", show=False),
        Binding("r", "reason", show=False),
        Binding("left,h", "button(-1)", show=False),
        Binding("right,l", "button(1)", show=False),
        Binding("asterisk", "all", show=False),
    ]

    field_keys = "enter goes on · tab moves · esc leaves"
    """The keys that apply in its fields."""

    def __init__(
        self,
        action: Action,
        subject: Target | Selection,
        *,
        filtered: Selection | None = None,
        has_left_list: bool = False,
    ) -> None:
        """Ask about this action.

        Args:
            action: What is to be done.
            subject: To what: one target as it was seen, or many that are looked up first.
            filtered: All that match the filter in force, which it offers instead.
            has_left_list: Whether the target has left the list that it was seen in, so that its present state is not known.
        """
        super().__init__()
        self.act = action
        self.selection = subject if isinstance(subject, Selection) else None
        self.heading = (
            action.label.capitalize() if isinstance(subject, Selection) else action.title_for(subject)
        )
        self.targets: list[Target] = [subject] if isinstance(subject, Target) else []
        self.found = self.selection is None
        """Whether all targets are known."""
        self.counted = self.selection is not None or action.counts
        """Whether the targets are counted first, and progress is reported."""
        self._filtered = filtered
        self._has_left_list = has_left_list
        self._following: str | None = None
        self._more = False
        self._moved: Counter[str] = Counter()
        """What has become of targets that changed since they were seen."""
        self._unfit: Counter[str] = Counter()
        """Descriptions of targets that the action does not apply to."""
        self._acting = False
        self._return_to: Widget | None = None
        """The field that Back leads to, after everything was chosen."""
        self._facts = Paragraph(classes="fact")
        self.error = Paragraph()
        """Shows `fault`; `fields` includes it."""
        self._fields = tuple(self.fields())
        self._count = _Count(id="count", compact=True, select_on_focus=False)
        self._count_row = Horizontal(Paragraph("To confirm", classes="name"), self._count, classes="row")
        self._reason = Entry(placeholder="reason, for the audit (optional)", id="reason", compact=True)
        self._command = Paragraph(classes="command")
        self._refusal = Paragraph(classes="error")
        self._no = DialogButton("Back", id="no", compact=True)
        self._yes = DialogButton(action.button or action.label.capitalize(), id="yes", compact=True)
        self._foot = Paragraph(classes="foot")

    # --- what an action adds -----------------------------------------------------------------------------------------

    def fields(self) -> Sequence[Widget]:
        """What has to be chosen, and what is known about it."""
        return ()

    def above_buttons(self) -> Sequence[Widget]:
        """What stays in sight while the fields scroll."""
        return ()

    def begin_fields(self) -> None:
        """Fill the fields when the dialog opens."""

    def first_field(self) -> Widget | None:
        """Where the focus begins, for one target; None for the button Back."""
        return None

    def field_wants(self, want: Want) -> Want:
        """Add what the fields need to know, once the targets are found."""
        return want

    def fill_in(self, snapshot: Snapshot) -> None:
        """Take a snapshot that answers `field_wants`."""

    def draw_fields(self) -> None:
        """Draw what depends on what was typed."""

    def fault(self) -> Cell:
        """What is missing or wrong in the fields; empty if they are complete."""
        return EMPTY

    def go_to_fault(self) -> None:
        """Put the cursor there."""

    @property
    def ready(self) -> bool:
        """Whether it is known what the action would do."""
        return True

    def request(self, target: Target) -> Request:
        """The request for one target, with what was chosen. It is only asked for if there is no `fault`."""
        kind: type[Request] = self.act.request
        return kind(target=target)

    @property
    def now(self) -> datetime:
        return dura_app(self).now()

    @property
    def noun(self) -> str:
        """What is counted."""
        return self.selection.noun if self.selection else "task"

    @property
    def number(self) -> int | None:
        """How many targets it would change; None if there is nothing to do, or that is not known yet."""
        return len(self.targets) or None

    @property
    def asks_number(self) -> bool:
        """Whether the targets are many, or may be, so that their number must be typed."""
        return self.counted and not (self.found and self.ready and (self.number or 0) <= 1)

    @property
    def worth_keeping(self) -> bool:
        """Whether closing it would lose typed text. If not, a refusal closes it and is shown above the keys."""
        return self._has_fields or self.reason is not None

    @property
    def _has_fields(self) -> bool:
        """Whether there is something to choose now."""
        return any(field.display for field in self._fields)

    def unfit(self, target: Target) -> str:
        """Describe one of many targets if the action does not apply to it; empty if it does."""
        return self.act.kind(target) if self.act.why_not_one_of_many(target) else ""

    # --- the box -----------------------------------------------------------------------------------------------------

    def body(self) -> ComposeResult:
        """Facts, fields, number, reason, the key that copies the command, and the buttons, which are always visible."""
        yield self._facts
        yield from self._fields
        if self.counted:
            yield self._count_row
        yield self._reason
        yield self._command
        with Vertical(classes="below"):
            yield from self.above_buttons()
            yield self._refusal
            if self._filtered is not None:
                yield Paragraph(Text(f"* for {self._filtered.title}"), classes="label")
            with Horizontal(classes="buttons"):
                yield self._no
                if self._filtered is not None:
                    yield DialogButton(f"{self._filtered.quantity.capitalize()} …", id="all", compact=True)
                yield self._yes
            yield self._foot

    def on_mount(self) -> None:
        """Put the focus where an accidental Enter does no harm."""
        self.begin_fields()
        # Digits must go to the number of many targets, so the focus cannot begin where something is typed.
        lists = (field for field in self._fields if isinstance(field, OptionList))
        first = next(lists, None) if self.counted else self.first_field()
        (first or self._no).focus(scroll_visible=False)
        self._refuse("")
        self.redraw()

    # --- the targets -------------------------------------------------------------------------------------------------

    def wants(self, want: Want) -> Want:
        """The targets, part by part, until all are found: what is acted on is what was seen here.

        They are read completely, and so is what the fields need.
        """
        # The view below stands still, so its search is not repeated without a time limit.
        rest = replace(want, tasks=None, matching=())
        if self.selection is not None and not self.found:
            return replace(self.selection.reads(rest, self._following), complete=True)
        asked = self.field_wants(rest)
        return want if asked is rest else replace(asked, complete=True)

    def show(self, snapshot: Snapshot, now: datetime) -> None:  # noqa: ARG002
        """Take the next part of the targets, or what the fields need."""
        if self.selection is None or self.found:
            self.fill_in(snapshot)
            self.redraw()
        elif (part := self.selection.finds(snapshot, self._following)) is not None:
            self._take(part)
            self.redraw()
            self.post_message(self.WantChanged())

    def _take(self, part: Found) -> None:
        for target in part.targets:
            if kind := self.unfit(target):
                self._unfit[kind] += 1
            else:
                self.targets.append(target)
        self._moved.update(now_is for _, now_is in part.moved)
        self._following = part.following
        full = len(self.targets) >= MOST and part.following is not None
        self._more = self._more or part.capped or full or len(self.targets) > MOST
        del self.targets[MOST:]
        self.found = full or part.following is None

    def requests(self, most: int | None = None) -> tuple[Request, ...]:
        """What would be done now, one request for each of the first `most` targets; none while something is missing."""
        if not self.found or self.fault():
            return ()
        return tuple(map(self.request, self.targets[:most]))

    @property
    def reason(self) -> str | None:
        """What was typed for the audit."""
        return self._reason.value.strip() or None

    # --- drawing -----------------------------------------------------------------------------------------------------

    @on(Input.Changed)
    @on(TextArea.Changed)
    @on(OptionList.OptionHighlighted)
    def _changed(self) -> None:
        self._refuse("")
        self.redraw()

    @on(OptionList.OptionHighlighted)
    def _highlighted(self, event: OptionList.OptionHighlighted) -> None:
        if event.option_index:  # The first one is highlighted without a key.
            event.option_list.scroll_visible(animate=False)

    def redraw(self) -> None:
        self.draw_fields()
        put(self._facts, lines(self.facts()))
        fault = self.fault()
        put(self.error, to_text(fault))
        self._count.placeholder = f"type {fmt.number(self.number)}" if self.found and self.number else ""
        if self._count.has_focus and not self.asks_number:
            self._no.focus(scroll_visible=False)
        self._count_row.display = self._count.display = self.asks_number
        missing = self.number is None or (
            self.asks_number and _number_in(self._count.value) != str(self.number)
        )
        self._yes.disabled = bool(fault) or missing or not (self.ready and self.found)
        self._draw_command()
        self._draw_keys()
        if self.found and not self.targets:
            for part in (*self._fields, self._reason, self._yes):
                part.display = False
            self._no.focus(scroll_visible=False)

    def facts(self) -> list[Cell]:
        if self.selection is not None:
            return [cell(self.selection.title, "bold"), *self._found_lines(self.noun)]
        [target] = self.targets
        lines = [cell(target.title, "bold")] if target.title else []
        if target.state and not self._has_fields:
            seen = "has left the list; was " if self._has_left_list else "now "
            lines.append(((seen, "bright_black"), *cells.state(target.state)))
            lines.append(cell(f"task {fmt.printable(target.task_id or '')}", "bright_black"))
        if effect := self.act.effect(target):
            lines.append(cell(effect, "yellow"))
        return lines

    def _found_lines(self, noun: str) -> list[Cell]:
        count = len(self.targets)
        if not self.found:
            return [cell(f"Looking for them … {fmt.number(count)}", "bright_black")]
        lines = [cell("This action applies to none of them.", "yellow")]
        if count:
            more = ", the first; there may be more" if self._more else ""
            rest = f" and {fmt.number(count - _NAMED)} more" if count > _NAMED else ""
            lines = [
                (
                    (fmt.plural(count, noun), "bold yellow"),
                    (f"{more}." + f" Type {fmt.number(count)} to go on." * (count > 1), ""),
                ),
                cell(", ".join(target.title for target in self.targets[:_NAMED]) + rest, "bright_black"),
            ]
        return [*lines, *_left_out("changed since", self._moved), *_left_out("does not apply", self._unfit)]

    def _draw_command(self) -> None:
        requests = self.requests(1) if self.ready else ()
        has_command = bool(requests) and self.store.operator.command(requests, self.reason) is not None
        put(self._command, Text("^o copies this as a dura command" if has_command else "", "bright_black"))

    def _draw_keys(self) -> None:
        focused, leaves = self.focused, "goes back" if self._return_to else "leaves"
        if self.found and not self.targets:
            keys = "esc leaves"
        elif focused is self._reason:
            keys = f"enter goes on · esc {leaves}"
        elif self._is_field(focused) and (isinstance(focused, Input | TextArea) or not self.counted):
            keys = self.field_keys
        elif focused is self._count or (self.asks_number and self._yes.disabled):
            keys = f"type the number, then y does it · tab moves · esc {leaves}"
        elif self.error.display or self.number is None:
            keys = f"tab moves · n or esc {leaves}"
        else:
            keys = f"r reason · y does it · n or esc {leaves}"
        self._foot.update(keys)

    def _refuse(self, text: str) -> None:
        """Show why it was not done; an empty text hides the line."""
        put(self._refusal, Text(text and f"✗ {text}"))

    # --- the operator ------------------------------------------------------------------------------------------------

    def on_descendant_focus(self, event: DescendantFocus) -> None:
        """Show the keys of the field or button that has the focus."""
        if self._is_field(event.widget) or event.widget is self._return_to:
            self._return_to = None
        self._draw_keys()

    def _is_field(self, widget: Widget | None) -> bool:
        """Whether something is chosen with this widget, or with one that it is a part of."""
        return widget is not None and any(part in self._fields for part in widget.ancestors_with_self)

    def on_key(self, event: Key) -> None:
        """Send digits to the number's field, unless another field has the focus."""
        typing = isinstance(self.focused, Input | TextArea)
        if self.asks_number and not typing and (event.character or "").isdigit():
            event.stop()
            self._count.focus()
            self._count.insert_text_at_cursor(event.character or "")

    def action_go_on(self) -> None:
        """Go from the fields to the number or the buttons, or to what is missing or wrong."""
        if self.fault():
            self.go_to_fault()
        elif self.asks_number and _number_in(self._count.value) != str(self.number):
            self._ask_for_number()
        else:
            if self._is_field(self.focused) or (self._return_to is None and isinstance(self.focused, Input)):
                self._return_to = self.focused
            self._no.focus(scroll_visible=False)
            self.query_one(".box").scroll_end(animate=False)

    def _ask_for_number(self) -> None:
        """Go to the number's line, and say so if it holds another number."""
        self._count.focus()
        typed = _number_in(self._count.value)
        if typed and self.found and self.ready and self.number and typed != str(self.number):
            self._refuse(f"{fmt.clip(fmt.printable(typed), 20)} is not {fmt.number(self.number)}")

    @on(Input.Submitted)
    @on(JsonEditor.Entered)
    @on(OptionList.OptionSelected)
    def _entered(self, event: Input.Submitted | JsonEditor.Entered | OptionList.OptionSelected) -> None:
        event.stop()
        self.action_go_on()

    def action_button(self, step: int) -> None:
        """Go to the next button, or with -1 to the one before."""
        buttons = list(self.query(DialogButton))
        place = next((place for place, button in enumerate(buttons) if button.has_focus), -step)
        buttons[(place + step) % len(buttons)].focus(scroll_visible=False)

    @on(Button.Pressed, "#all")
    def action_all(self) -> None:
        """Ask about all that match the filter instead."""
        if self._filtered is not None:
            self.open_over(type(self)(self.act, self._filtered), self._follow)

    def _follow(self, done: bool | None) -> None:
        """Close after the dialog over this one, if that has done it."""
        if done:
            self.dismiss(True)

    def action_reason(self) -> None:
        self._reason.focus()

    def action_leave(self) -> None:
        """Return to the fields if the focus came from there, else close."""
        if self._return_to is not None:
            self.set_focus(self._return_to)
            self._return_to = None
        else:
            self.dismiss(None)

    def command(self) -> str | None:
        requests = self.requests()
        return self.store.operator.command(requests, self.reason) if requests else None

    def action_copy_command(self) -> None:
        if text := self.command():
            self.app.post_message(CopyAsked(text, "the command"))

    # --- doing it ----------------------------------------------------------------------------------------------------

    @on(Button.Pressed, "#yes")
    def action_yes(self) -> None:
        """Do it, unless something is missing. For many targets, go there."""
        self.redraw()  # The button is disabled until the last key has been drawn.
        if not self._yes.disabled:
            self.confirmed()
        elif self.counted:
            self.action_go_on()

    def confirmed(self) -> None:
        """The operator has said yes."""
        self.begin()

    def begin(self) -> None:
        """Carry the action out, unless something is missing."""
        if self._yes.disabled:
            return
        requests = self.requests()
        if not self.counted:
            self.carry_out(requests[0])
            return

        about = self.selection.title if self.selection else ""
        order = BulkOrder(self.act.name, requests, self.number or 0, self.noun, about, self.reason)
        self.open_over(ProgressDialog(order), self._follow)

    def carry_out(self, request: Request) -> None:
        """Have a request carried out on a thread of its own, unless one is being carried out."""
        if self._acting:
            return
        self._acting = True
        self._refuse("")
        store, reason = self.store, self.reason

        def act() -> None:
            store.post(ActionDone(store.operator.carry_out(request, reason), self.ended))

        Thread(target=act, name=f"dura-tui-{request.name}", daemon=True).start()

    def ended(self, outcome: Outcome) -> None:
        """Close if it is done; else say why not."""
        self._acting = False
        if self not in self.app.screen_stack:
            return  # The operator has left it meanwhile.
        if outcome.done or not self.worth_keeping:
            self._close(outcome.done)
        else:
            self._refuse(outcome.text)

    def _close(self, done: bool) -> None:
        if self.app.screen is self:
            self.dismiss(done)
        else:
            # Another screen, such as the command palette, was opened over it. The message that closes that one is processed first.
            self.pop_until_active()
            self.app.call_later(self._close, done)

    def dismiss(self, result: bool | None = None) -> AwaitComplete:
        """Close. If a character of a pasted text did it, the rest of that text is ignored."""
        dura_app(self).drop_rest_of_text()
        return super().dismiss(result)


def _number_in(typed: str) -> str:
    """The number that was typed, without the commas that it is shown with."""
    return typed.strip().replace(",", "")


def _left_out(why: str, kinds: Counter[str]) -> list[Cell]:
    if not kinds:
        return []
    shown = ", ".join(f"{fmt.number(count)} {kind}" for kind, count in kinds.most_common(_KINDS_SHOWN))
    others = " …" if len(kinds) > _KINDS_SHOWN else ""
    return [cell(f"left out ({why}): {shown}{others}", "yellow")]
