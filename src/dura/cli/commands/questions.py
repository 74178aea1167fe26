"""Commands that show and answer the questions of tasks."""

from __future__ import annotations

from argparse import ArgumentParser, Namespace
from datetime import datetime

from dura.actions.events import Answer
from dura.actions.perform import perform
from dura.actions.request import Target
from dura.cli import arguments
from dura.cli.command import command
from dura.cli.exits import CommandFailed, Exit
from dura.cli.find import Found, find_task
from dura.cli.json_output import JSON_WIDTH, say_json
from dura.cli.opening import open_engine, open_monitor
from dura.cli.output import note, say
from dura.cli.showing import show_list
from dura.forms import read_answer
from dura.presentation.cells import plain
from dura.presentation.documents import document
from dura.presentation.lists.questions import QUESTIONS, heading, wanted
from dura.presentation.text import details, json_lines
from dura.records import Question, Want
from dura.redaction import MARK, holds_mark
from dura.text.display import printable, prose_lines, short_id
from dura.text.shell import quoted, quoted_path


def _questions_arguments(parser: ArgumentParser) -> None:
    arguments.limit(parser, "questions", 50)
    arguments.reveal(parser)


@command(
    name="questions",
    about="Lists the questions that can be answered, the next one to expire first.",
    arguments=_questions_arguments,
    examples=("dura questions orders.db",),
)
def questions(args: Namespace) -> Exit:
    """List open questions."""
    return show_list(args, QUESTIONS)


def _answer_arguments(parser: ArgumentParser) -> None:
    help_text = (
        "at least 4 characters of its id, if no other task's id contains them, or the whole id of its run"
    )
    arguments.add(parser, "task", "TASK", help_text)
    arguments.add(
        parser,
        "answer",
        "ANSWER",
        "yes, no, one of the question's choices, a plain value, or a JSON object if the question is a form",
        nargs="?",
    )
    arguments.add(parser, "--step", "STEP", "the step that asks, if the task asks several questions")
    help_text = "the event_name of the question that you saw; refused if the task asks something else by now"
    arguments.add(parser, "--question", "EVENT", help_text)
    arguments.reveal(parser)
    arguments.operator(parser)


@command(
    name="answer",
    about=(
        "Answers the question that a task asks. Without ANSWER, the command shows the question, its details "
        "and what can be answered.\n\n"
        "An answer that does not fit the question exits with 2. Only the first answer counts, and a second "
        "answer exits with 1."
    ),
    takes="TASK [ANSWER]",
    arguments=_answer_arguments,
    examples=(
        "dura answer orders.db 7f3a9c12",
        "dura answer orders.db 7f3a9c12 yes --reason 'phoned'",
        """dura answer orders.db 7f3a9c12 '{"hotel": "Ritz", "nights": 2}' --step book""",
    ),
)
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
        request = Answer(target=Target(task_id=task_id), value=value, step=step, seen_event=seen)
        outcome = perform(engine, request, args.actor, args.reason)
    if not outcome.done:
        raise CommandFailed(outcome.text)  # If there is no such question, this says why.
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
    for line in prose_lines(question.text):
        say(line)
    say(f"  {printable(found.task.name)} {found.task.task_id}, {plain(heading(question, now))}")
    for line in json_lines(question.details, JSON_WIDTH) if details(question) else ():
        say(f"  {line}")
    option = "--step=" if question.step_name.startswith("-") else "--step "
    step = f" {option}{quoted(question.step_name)}" if several else ""
    command = f"dura answer {quoted_path(args.path)} {short_id(found.task.task_id)}"
    say(f"answer: {wanted(question)}")
    say(printable(f"  {command} ANSWER{step}"))
