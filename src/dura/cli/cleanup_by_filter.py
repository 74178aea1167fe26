"""`dura cleanup --filter`: lists the tasks to remove, asks for confirmation, and reports the tasks it kept."""

import sys
from argparse import Namespace
from collections import Counter
from collections.abc import Sequence
from typing import Any

from dura.base.system.files.std_streams import is_terminal
from dura.base.text.display import number, plural, printable, short_id
from dura.cli.command import CommandFailed, Exit
from dura.cli.open_and_print import matching_tasks, open_engine, open_monitor, say_json
from dura.cli.output import first_lines, note, progress, say
from dura.cli.run_action import require_yes
from dura.engine import actor_of
from dura.filters import to_line
from dura.monitor.filter_sql import end_bound
from dura.monitor.format.cells import state_word
from dura.records import Condition, TaskQuery
from dura.records.monitor.queries import StoredState
from dura.store.maintenance import erase_tasks
from dura.store.maintenance.retention import Cutoffs, stored_rules
lazy from dura.engine import DurableEngine


def remove_matching(args: Namespace, age: Sequence[Condition]) -> Exit:
    """Remove the ended tasks that match `--filter` and the `age` conditions, with their descendants.

    If `age` is given, a task is also kept if a cleanup by that age alone would keep it.
    """
    _check_filter(args.filter)
    with open_engine(args, writes=not args.dry_run) as engine:
        by = actor_of(args.actor, args.reason)
        with progress(f"searching {args.path}"):
            matches = _matching(args, (*args.filter, *age))
            selection = erase_tasks.select(
                engine.database, matches, _cutoffs(engine, age[0]) if age else None
            )
        removable, kept, spared = selection
        removed: list[erase_tasks.Member] = []
        if removable:
            _show(args, engine, removable)
        if not args.dry_run:
            if removable and _asks(args):  # Even for a single task, because a removal cannot be undone.
                require_yes("cleanup", f"permanently remove {plural(len(removable), 'task')}?")
            fields = ", ".join(sorted({each.field for each in args.filter}))
            done = [0]
            with progress(f"cleaning up {args.path}", lambda: f"{number(done[-1])} tasks removed"):
                left = erase_tasks.erase(engine.database, selection, by, f"a filter on {fields}", done.append)
            kept += [(each, "the task or a related task changed after the search") for each in left]
            left_ids = {each.task_id for each in left}
            removed = [each for each in removable if each.task_id not in left_ids]
    _report(args, removable, removed, kept, spared)
    if not (removable or kept or spared):
        raise CommandFailed(f"{args.path} has no tasks that match {to_line((*args.filter, *age))}")
    is_left = bool(kept) or any(each.task_id in matches for each, _ in spared)
    return Exit.NOT_DONE if is_left and not args.dry_run else Exit.DONE


def _check_filter(conditions: Sequence[Condition]) -> None:
    """Refuse a filter with free text or only negated terms, since a typo could make it match far too much."""
    for each in conditions:
        if each.field == "text":
            raise CommandFailed(
                "cleanup accepts only FIELD:VALUE terms in --filter, not free text: nothing was removed. "
                "Write for example meta:user=7, name:heartbeat or id:7f3a9c12.",
                Exit.USAGE,
            )
    if all(each.negated for each in conditions):
        raise CommandFailed(
            "every term in --filter excludes tasks, so it could match far too many: nothing was removed. "
            "Add a term that selects tasks, such as meta:user=7.",
            Exit.USAGE,
        )


def _matching(args: Namespace, conditions: tuple[Condition, ...]) -> set[str]:
    # Removal goes by the stored state, as retention does. So `state:failed` selects replaced tasks too.
    where = tuple(
        StoredState(field=each.field, values=each.values, negated=each.negated)
        if each.field == "state"
        else each
        for each in conditions
    )
    with open_monitor(args) as monitor:
        return {task.task_id for task in matching_tasks(monitor, TaskQuery(where=where))}


def _cutoffs(engine: DurableEngine, age: Condition) -> Cutoffs:
    now = engine.database.now()
    return Cutoffs.on_request(engine.database.read(stored_rules), now, end_bound(age, now)[1])


def _show(args: Namespace, engine: DurableEngine, removable: Sequence[erase_tasks.Member]) -> None:
    """List the tasks to be removed, and note those whose retention period is not over yet."""
    if args.json and not _asks(args):
        return
    for line in first_lines(
        [f"{short_id(task.task_id)}  {task.state:<9}  {task.name}" for task in removable]
    ):
        say(line) if args.dry_run else note(line)
    now = engine.database.now()
    cutoffs = Cutoffs.on_request(engine.database.read(stored_rules), now, now)
    early = Counter(
        each.name
        for each in removable
        if each.name in cutoffs.own[each.state]
        and not cutoffs.removes(each.state, each.name, each.ended_at or "")
    )
    for name, count in sorted(early.items()):
        note(
            f"note: the list includes {plural(count, 'task')} named {printable(name)} whose retention "
            "period is not over"
        )


def _asks(args: Namespace) -> bool:
    return not (args.yes or args.dry_run) and is_terminal(sys.stdin)


def _report(
    args: Namespace,
    removable: Sequence[erase_tasks.Member],
    removed: Sequence[erase_tasks.Member],
    kept: Sequence[tuple[erase_tasks.Member, str]],
    spared: Sequence[tuple[erase_tasks.Member, str]],
) -> None:
    tasks, staying = removable if args.dry_run else removed, [*kept, *spared]
    if args.json:
        stay = [_fields(task) | {"why": why} for task, why in staying]
        say_json({"removed": len(removed), "tasks": [*map(_fields, tasks)], "kept": stay})
    elif removable or staying:
        say(f"{'would remove' if args.dry_run else 'removed'} {plural(len(tasks), 'task')}")
        for line in first_lines(
            [f"kept {task.name} {task.task_id} ({state_word(task.state)}): {why}" for task, why in staying]
        ):
            note(line)
        if kept:
            note(
                "to remove the kept tasks, repeat the command after the unfinished tasks have ended, or "
                "cancel them first"
            )
        if spared:
            note(
                "--older-than and --before keep the tasks that are too recent, or whose retention period is "
                "not over; to remove those tasks too, pass only --filter"
            )


def _fields(task: erase_tasks.Member) -> dict[str, Any]:
    return {"task_id": task.task_id, "name": task.name, "state": task.state}
