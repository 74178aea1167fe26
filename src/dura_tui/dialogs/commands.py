"""What the finder offers without reading the store: actions, views, other commands, saved filters and stores."""

from collections.abc import Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass
from enum import StrEnum
from typing import Final

from dura.base.text.display import printable
from dura_tui.actions.registry import ACTIONS
from dura_tui.actions.selection import Selection, Target
from dura_tui.app_protocol import RunningApp
from dura_tui.settings import bookmarks
from dura_tui.settings.bookmarks import Bookmark, SavedFiltersError
from dura_tui.settings.keys import FIND, KEYS
from dura_tui.settings.view_registry import TABS, VIEW_SPECS, VIEWS
from dura_tui.views.view import Hint

_SYNONYMS: Final = {
    "requeue": ("retry", "resume", "restart"),
    "wake": ("retry",),
    "answer": ("approve", "reject", "decide", "undo"),
    "emit": ("approve", "signal"),
    "cancel": ("kill", "stop", "abort"),
    "spawn": ("spawn",),
    "rerun": ("rerun",),
    "stack": ("stack",),
    "log": ("logs", "output"),
    "quit": ("q!", "exit"),
}
"""Other words by which people look for an action or a command."""


class Group(StrEnum):
    """The headings in the finder, in their order."""

    ACTIONS = "Actions"
    VIEWS = "Views"
    TASKS = "Tasks"
    STATE = "State"
    OTHERS = "Commands"
    UNAVAILABLE = "Not available here"


@dataclass(frozen=True, slots=True, kw_only=True)
class Command:
    """Something that the finder can do, with the words by which it is found."""

    group: Group
    name: str
    about: str
    does: str | Bookmark
    """A Textual action of the main screen, or a saved filter."""
    key: str = ""
    synonyms: tuple[str, ...] = ()
    is_suggested: bool = False
    """Whether the finder lists the command before anything is typed."""

    def distance(self, text: str) -> int | None:
        """Return 0 if the lowercase text names the command, 1 if it begins a name, 2 if it is a part, or None."""
        names = (self.name.lower(), *self.synonyms)
        if text in names:
            return 0
        if any(name.startswith(text) for name in names):
            return 1
        return 2 if text in names[0] else None


def offered_commands(
    app: RunningApp, subjects: dict[str, Target | Selection], hints: Sequence[Hint], *, has_task: bool
) -> Iterator[Command]:
    """Yield all commands.

    Args:
        app: The monitor.
        subjects: For the name of each action, what it would be applied to.
        hints: The keys of the view that is shown.
        has_task: Whether a task is open, or under the cursor.
    """
    keymap = app.keymap
    hinted = [action for _, _, action in hints]
    for action in sorted(ACTIONS.values(), key=lambda action: action.hint[2] not in hinted):
        refusal = app.operator.why_not(action, subjects[action.name])
        yield Command(
            group=Group.UNAVAILABLE if refusal else Group.ACTIONS,
            name=action.label,
            about=printable(refusal or _lowered(action.help)),
            does=action.hint[2],
            key=keymap.first(action.hint[2]) or "",
            synonyms=_SYNONYMS.get(action.name, ()),
            is_suggested=not refusal,
        )
    for shown, label, does in hints:
        if shown == FIND.shown and does != f"screen.{FIND.action}":  # The command has no key of its own.
            yield Command(group=Group.ACTIONS, name=label, about="in this view", does=does, is_suggested=True)
    for view in VIEW_SPECS:
        yield Command(
            group=Group.VIEWS,
            name=view.label,
            about=view.help,
            does=f"view('{view.name}')",
            key=keymap.for_view(view),
            synonyms=tuple(name for name, part in VIEWS.items() if part.place == view.name),
            is_suggested=view not in TABS,
        )
    for key in KEYS:
        if key.group != "Actions" and key is not FIND and not key.action.startswith("view("):
            shown = keymap.first(key.action) or ""
            is_for_task = key.action == "log" and has_task
            yield Command(
                group=Group.ACTIONS if is_for_task else Group.OTHERS,
                is_suggested=is_for_task,
                name=key.name.lower(),
                about=_lowered(keymap.help(key)),
                does=key.action,
                key=shown,
                synonyms=_SYNONYMS.get(key.action, ()),
            )
    for number, store in enumerate(app.stores if len(app.stores) > 1 else ()):
        name, path = printable(f"Store: {store.name}"), printable(store.path)
        yield Command(group=Group.VIEWS, name=name, about=path, does=f"app.store({number})")
    with suppress(SavedFiltersError):
        for kept in bookmarks.load(bookmarks.default_path()):
            name, line = printable(f"Filter: {kept.name}"), printable(f"{kept.view}  {kept.filter}")
            yield Command(group=Group.VIEWS, name=name, about=line, does=kept)


def _lowered(sentence: str) -> str:
    return sentence[:1].lower() + sentence[1:]
