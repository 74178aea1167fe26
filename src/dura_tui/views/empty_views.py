"""What each view says while it is empty, so that a new user learns what the view is for."""

from __future__ import annotations

from typing import Final

WILL_APPEAR: Final = {
    "overview": "Problems, deadlines and the number of tasks in each state appear here.",
    "leases": "Running tasks appear here, with the time left on their leases.",
    "sleeping": "Tasks that sleep or wait appear here, with the time until they are due.",
    "tasks": "Every task that is spawned appears here, with its state and progress.",
    "events": "Events appear here when they are emitted, or when a task waits for one.",
    "state": "Values that tasks store with set_state appear here, by namespace and key.",
    "failures": "Failed attempts appear here, grouped by their error.",
    "approvals": "Tasks appear here while they wait for an answer or an event.",
    "workers": "Workers appear here when they start, with the tasks that they run.",
    "queues": "Queues appear here when they get tasks, with how many are waiting.",
    "audit": "Actions such as cancel and requeue appear here, with who did them.",
    "schedules": "Schedules appear here, with their next due times and latest tasks.",
}
"""One sentence for each view, by the view's name. Each fits on one line of 80 columns."""
