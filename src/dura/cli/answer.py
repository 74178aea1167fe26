"""The command that shows and answers the questions of a task."""

from __future__ import annotations

from argparse import Namespace
from datetime import datetime

from dura.cli.act import open_engine
from dura.cli.exits import CommandFailed, Exit
from dura.cli.find import Found, find_task
from dura.cli.output import note, say, say_json, value_lines
from dura.cli.show import open_monitor
from dura.display import printable, short_id
from dura.forms import read_answer
from dura.presentation.cells import plain
from dura.presentation.documents import document
from dura.presentation.lists.questions import heading, wanted
from dura.presentation.text import details
from dura.records import Question, Want
from dura.redaction import MARK, holds_mark
from dura.shell import quoted, quoted_path


def answer(args: Namespace) -> Exit:
    """Show what a task asks, or answer it."""
    with open_monitor(args) as monitor:
        found = find_task(monitor, args.task)
        if args.answer is None:
            snapshot = monitor.snapshot(Want(task_id=found.task.task_id))
            waits = snapshot.task.waits if snapshot.task else ()
            asked = tuple(
                wait.question for wait in waits if wait.question and args.step in (None, wait.step_name)
            )
            return _show(args, found, asked, snapshot.taken_at, hidden=snapshot.hidden)
    task_id = found.task.task_id
    step, seen, value = args.step, args.question, args.answer
    with open_engine(args) as engine:
        questions = engine.open_questions(task_id)
        meant = [each for each in questions if step in (None, each.step) and seen in (None, each.event_name)]
        if len(meant) > 1:
            steps = ", ".join(quoted(each.step) for each in meant)
            raise CommandFailed(
                f"task {task_id} asks several questions: give --step, one of {steps}", Exit.USAGE
            )
        if meant:
            value = read_answer(meant[0].form, value)
        if holds_mark(value):
            raise CommandFailed(f"{MARK} stands for a value that was not shown: nothing was done", Exit.USAGE)
        # If there is no such question, this says why.
        engine.answer_question(
            task_id=task_id, answer=value, step=step, actor=args.actor, reason=args.reason, seen_event=seen
        )
    if args.json:
        say_json(document(task_id=task_id, answer=value, by=args.actor))
    else:
        say(printable(f"answered {found.task.name} {task_id}: {args.answer}"))
    return Exit.DONE


def _show(args: Namespace, found: Found, asked: tuple[Question, ...], now: datetime, *, hidden: bool) -> Exit:
    if args.json:
        say_json(document(task_id=found.task.task_id, questions=asked))
    elif not asked:
        raise CommandFailed(
            f"task {found.task.task_id} asks no question: it is {found.task.state}. `dura task` shows earlier answers."
        )
    else:
        for question in asked:
            _say_question(args, found, question, now, several=len(asked) > 1)
    if hidden:
        note(f"note: {MARK} stands for what may be secret; --reveal shows it")
    return Exit.DONE if asked else Exit.NOT_DONE


def _say_question(args: Namespace, found: Found, question: Question, now: datetime, *, several: bool) -> None:
    say(printable(question.text))
    say(f"  {printable(found.task.name)} {found.task.task_id}, {plain(heading(question, now))}")
    for line in value_lines(question.details) if details(question) else ():
        say(f"  {line}")
    option = "--step=" if question.step_name.startswith("-") else "--step "
    step = f" {option}{quoted(question.step_name)}" if several else ""
    command = f"dura answer {quoted_path(args.path)} {short_id(found.task.task_id)}"
    say(f"answer: {wanted(question)}")
    say(printable(f"  {command} ANSWER{step}"))
