"""The table of all actions, from which the monitor makes its keys and dialogs."""

from typing import Final

from dura.actions import (
    acknowledge,
    cancel,
    event_actions,
    extend_lease,
    queue_and_state_actions,
    requeue,
    spawn_actions,
    task_actions,
)
from dura.actions.action import DECLARED, Action

_ORDER: Final = (
    event_actions,
    extend_lease,
    requeue,
    acknowledge,
    cancel,
    task_actions,
    spawn_actions,
    queue_and_state_actions,
)
_MODULES: Final = [each.__name__ for each in _ORDER]

ACTIONS: Final[dict[str, Action]] = {
    action.name: action
    for action in sorted(DECLARED.values(), key=lambda each: _MODULES.index(each.request.__module__))
}
"""All actions by name, in the order of their declarations, which is that of their key hints."""
