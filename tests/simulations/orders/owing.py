"""The rule that several judges share: an undo step that was registered runs, is waived, or is reported."""

from collections import defaultdict
from collections.abc import Iterator, Sequence

from dura.actions.cancel import Cancel
from dura.records.action_previews import Fate
from simulations.workflows.ledger import Entry


def silent_losses(ledger: Sequence[Entry]) -> Iterator[str]:
    """Yield a fault for each end of a task that leaves out an undo step without naming it.

    A cancellation with `--no-undo` excuses only the end that it causes. After a requeue, the task owes as before.
    """
    owed, called, named = (defaultdict[str, set[str]](set) for _ in range(3))
    held: set[str] = set()
    for entry in ledger:
        task = entry.job
        if entry.kind == "owes" and entry.name.startswith("undo"):
            owed[task].add(entry.name)
        elif entry.kind == "call":
            called[task].add(entry.name)
        elif entry.kind == "report":
            named[task].update(entry.value)
            if entry.name == "irreversible":  # They stay waived, unless the function registers them again.
                owed[task].difference_update(entry.value)
        elif entry.kind == "action" and isinstance(request := entry.value.request, Cancel):
            plans = () if request.undo else (entry.value.plan.task, *entry.value.plan.family)
            held.update(each.task_id for each in plans if each.fate is Fate.CANCELLED)
        elif entry.kind == "state" and entry.name in ("failed", "cancelled"):
            lost = owed[task] - called[task] - named.pop(task, set())
            if lost and task not in held:
                yield f"lost: {task} has ended without {sorted(lost)}, and no report says so"
            held.discard(task)


def named_in(ledger: Sequence[Entry], task: str, *kinds: str) -> set[str]:
    """Return the undo steps and the children that a task's reports of these kinds name."""
    reports = (each for each in ledger if (each.kind, each.job) == ("report", task) and each.name in kinds)
    return {name for each in reports for name in each.value}
