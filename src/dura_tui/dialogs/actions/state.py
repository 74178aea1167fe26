"""The dialogs that edit and delete a key of the key-value state. Both show the key's current value.

A program may write the key more often than a person can read it, so an edit is never refused. If the value is
an object, the store merges the edit with other writers' changes in one transaction. Any other value is
replaced.

A deletion applies to the value that is shown. If that value has changed, the deletion is refused, and the
user can confirm again for the new value. After two refusals, the key is deleted whatever it holds.
"""

import json
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import replace
from functools import partial
from typing import Any, Final

from textual.widget import Widget

from dura.actions.action import Outcome, Request, Status
from dura.actions.queue_and_state_actions import DeleteState, SetState
from dura.base.text.display import number, printable, size
from dura.monitor.format.cells import Cell, cell
from dura.monitor.format.format_values import ago, json_line, value_line
from dura.monitor.format.print_tables import lines
from dura.records import Snapshot, StateRow, Want
from dura.values.json_text import laid_out
from dura.values.stored_json import with_deep_stack
from dura_tui.actions.json_payload import absent, differences, merged
from dura_tui.actions.selection import Target
from dura_tui.dialogs.actions.confirm import ActionDialog
from dura_tui.dialogs.actions.fields import Json
from dura_tui.dialogs.dialog import Paragraph, put

_MAX_VALUE_CHARS: Final = 200_000
"""Maximum length, in characters, of a value that can be edited in the terminal."""

_SHOWN: Final = 200
_VALUE_ROWS: Final = 3
_CHANGES: Final = 3
_PATIENCE: Final = 2
"""Number of refusals after which the key is deleted even if its value has changed again."""


class DeleteDialog(ActionDialog):
    """Confirms the deletion of one state key or of many."""

    worth_keeping = True
    """The dialog stays open after a refusal, because confirming again may succeed."""
    _present: StateRow | None = None
    """The key's current value; None if it was deleted."""
    _read = False
    _refusals = 0

    def field_wants(self, want: Want) -> Want:
        if self.selection is not None:
            return want
        return replace(want, entry=(self.targets[0].namespace or "", self.targets[0].key or ""))

    def fill_in(self, snapshot: Snapshot) -> None:
        self._read, self._present = True, snapshot.entry

    def request(self, target: Target) -> Request:
        """Build the request with the write time of the displayed value, so that a newer value is not deleted."""
        if self.selection is None and self._read:
            compared = self._present if self._refusals < _PATIENCE else None
            target = replace(target, written_at=compared.updated_at if compared else None)
        return DeleteState(target=target)

    def facts(self) -> list[Cell]:
        if self.selection is not None:
            return super().facts()
        title, *effect = super().facts()
        width = max(_SHOWN, _VALUE_ROWS * self.make_room())
        value = json_line(self._present.value, width) if self._present else self.targets[0].value
        holds: Cell = (("holds   ", "bright_black"), (value, ""))
        if self._read and self._present is None:
            holds = cell("This key no longer exists.", "bold yellow")
        facts = [title, holds, *effect]
        if self._refusals >= _PATIENCE:
            does = f"press y to {self.act.name} it regardless."
            facts.append(cell(f"This key keeps changing: {does}", "bold yellow"))
        return facts

    def ended(self, outcome: Outcome) -> None:
        """Handle the action's outcome, and count a refusal that was caused by a changed value."""
        self._refusals += outcome.status is Status.SKIPPED
        super().ended(outcome)


class EditDialog(DeleteDialog):
    """Edits the value of a state key as JSON."""

    field_keys = "↓ next value"

    _begun: StateRow | None = None
    """The value that is being edited, as it was read."""

    def fields(self) -> Sequence[Widget]:
        self._label = Paragraph(classes="label")
        self._editor = Json(id="value")
        self._editor.read_only = True
        self._becomes = Paragraph()
        return self._label, self._editor, self.error, self._becomes

    def fill_in(self, snapshot: Snapshot) -> None:
        """Load the first value that is read into the editor. Later reads only reveal other writers' changes."""
        first = not self._read
        super().fill_in(snapshot)
        if first and self._present is not None and len(self._present.value) <= _MAX_VALUE_CHARS:
            self._begun = self._present
            self._editor.read_only = False
            self._editor.put(laid_out(self._present.value))

    @property
    def ready(self) -> bool:
        return self._begun is not None

    def options(self) -> dict[str, Any]:
        return {"value": self._editor.parsed()} if self.ready else {}

    def request(self, target: Target) -> SetState:
        """Build the request. An object is merged with other writers' changes; any other value is replaced."""
        mine, begun, present = self.given["value"], self._begun, self._present
        if isinstance(mine, dict) and begun is not None and present is not None:
            with suppress(ValueError, RecursionError):
                base, theirs = json.loads(begun.value), json.loads(present.value)
                value = merged(base, mine, theirs)
                target = replace(target, written_at=present.updated_at)
                return SetState(target=target, value=value, merge=partial(merged, theirs, value))
        return SetState(target=replace(target, written_at=None), value=mine)

    def draw_fields(self) -> None:
        """Describe what others have changed in the meantime, and show the value that will be stored."""
        self._label.update(lines([self._state()]))
        written = self._begun is not None and self._present != self._begun
        becomes = []
        if written and not self.fault:
            becomes = [with_deep_stack(value_line, self.request(self.targets[0]).value, _SHOWN)]
        put(self._becomes, lines([(("becomes ", "bright_black"), (line, "green")) for line in becomes]))

    def _state(self) -> Cell:
        if not self._read:
            return cell("Reading it …")
        if self._begun is None and self._present is not None:
            length = size(len(self._present.value.encode(errors="replace")))
            return cell(
                f"{length} is too large to edit here: use `dura set-state … --value-file FILE`.", "yellow"
            )
        if self._begun is None or self._present is None:
            return cell("New value, as JSON (saving creates the key again)")
        if self._present.updated_at != self._begun.updated_at:
            changes = _changes(self._begun, self._present, self.make_room() * 3 // 8)
            return cell(f"changed while you were editing: {changes}", "yellow")
        return cell(f"New value, as JSON (written {ago(self._present.updated_at, self.now)} ago)")


def _changes(before: StateRow, after: StateRow, width: int) -> str:
    """Return a printable summary of how a state key's value has changed. Each part is cut to `width` cells."""
    try:
        found = list(differences(json.loads(before.value), json.loads(after.value)))
    except ValueError, RecursionError:
        return json_line(after.value, _SHOWN)
    shown = [
        f"{path} {_short(old, width)} → {_short(new, width)}".strip() for path, old, new in found[:_CHANGES]
    ]
    if len(found) > _CHANGES:
        shown.append(f"and {number(len(found) - _CHANGES)} more")
    return printable(", ".join(shown)) or "the same value"


def _short(value: Any, width: int) -> str:
    return "nothing" if absent(value) else json_line(json.dumps(value, ensure_ascii=False), width)
