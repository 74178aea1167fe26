"""The commands for what tasks wait for: events, questions and messages."""

import json
import sys
import time
from argparse import ArgumentParser, Namespace
from contextlib import closing
from dataclasses import replace
from datetime import datetime
from functools import partial
from typing import Any, Final

from dura.actions.action import Request, Target
from dura.actions.event_actions import Answer, Emit, Send
from dura.actions.perform import perform
from dura.base.reserved_names import RESERVED
from dura.base.states import LIVE, TERMINAL, State
from dura.base.system.files.std_streams import is_terminal
from dura.base.text.display import printable, prose_lines, short_id
from dura.base.text.shell_quoting import quoted, quoted_path
from dura.cli import argument_types, arguments
from dura.cli.command import CommandFailed, Exit, command
from dura.cli.json_input import read_text, read_value
from dura.cli.open_and_print import (
    JSON_WIDTH,
    Found,
    find_task,
    for_terminal,
    open_engine,
    open_monitor,
    print_list,
    read_snapshot,
    require_permission,
    say_json,
    show_list,
    tell,
)
from dura.cli.output import first_lines, note, say, show_progress
from dura.cli.run_action import Matching, act, act_on_tasks, confirmed, report
from dura.errors import ActionRefused, InvalidValue, StoreBusy, StoreError
from dura.parsing.durations import duration
lazy from dura.filters import to_line
lazy from dura.monitor import Monitor
lazy from dura.monitor.describe_preview import sentences
lazy from dura.monitor.format.cells import plain, state_word
lazy from dura.monitor.format.format_values import details, json_lines
lazy from dura.monitor.format.json_output import document
lazy from dura.monitor.format.print_tables import end_of_line
lazy from dura.monitor.lists.tasks.events_and_approvals import EVENTS, QUESTIONS, heading, wanted
lazy from dura.monitor.task.conversation import Transcript, awaited_lines, awaited_topics, likely_topics
lazy from dura.monitor.task.explain import doubt_advice
lazy from dura.records import (
    Condition,
    MessageState,
    Question,
    SentMessage,
    Snapshot,
    TaskDetail,
    TaskQuery,
    Want,
)
lazy from dura.redaction import MARK, holds_mark
lazy from dura.store.operators.action_preview import plan_again
lazy from dura.store.queries.read_only_backend import ReadOnlyDatabase
lazy from dura.values.parse_typed_input import read_answer


def _events_arguments(parser: ArgumentParser) -> None:
    arguments.add(parser, "--like", "TEXT", "only events whose names contain TEXT")
    arguments.listing(parser, "awaited events and emitted events")


@command(
    name="events",
    about=(
        "Lists the events that tasks wait for, with the next timeout first. Then it lists the emitted events, "
        "with the latest first."
    ),
    arguments=_events_arguments,
    examples=("dura events orders.db", "dura events orders.db --like approved:"),
)
def events(args: Namespace) -> Exit:
    """List the events that tasks wait for, and the emitted events."""
    snapshot = read_snapshot(args, replace(EVENTS.want(args.limit, ()), events_like=args.like))
    print_list(args, snapshot, EVENTS)
    return Exit.NOT_DONE if args.like and not (snapshot.awaited or snapshot.events) else Exit.DONE


def _emit_arguments(parser: ArgumentParser) -> None:
    arguments.add(
        parser, "event", "EVENT", f"the event's name; names that begin with {RESERVED} are reserved"
    )
    payload = parser.add_mutually_exclusive_group()
    arguments.add(
        payload,
        "--payload",
        "JSON",
        "the payload that waiting tasks receive (default null); a string needs its JSON quotes",
    )
    arguments.add(
        payload,
        "--payload-file",
        "FILE",
        "read the payload from a file of up to 64 MiB; - is standard input",
        str,
    )
    arguments.add(
        parser, "--run", "RUN", "emit the event only if the run with this id is still waiting for it"
    )
    parser.add_argument(
        "--force",
        action="store_true",
        help="skip the check of the payload against the types that the waiting tasks expect",
    )
    arguments.operator(parser)


@command(
    name="emit",
    about=(
        "Emits an event, and wakes the tasks that wait for it. An event can be emitted only once. If it "
        "was already emitted, nothing changes and the exit code is 1.\n\n"
        "If every waiting task has declared a type for the payload, and the payload matches none of "
        "these types, nothing is emitted and the exit code is 2. dura uses the type from the task's "
        "latest run, so pass --force if a deploy has changed the type since then. This type check does "
        "not run validators. For a pydantic model, it mainly checks that the required fields are "
        "present."
    ),
    takes="EVENT",
    arguments=_emit_arguments,
    examples=(
        """dura emit orders.db approved:ord_1 --payload '{"by": "ana"}' --reason 'phoned'""",
        "fetch-rates | dura emit orders.db rates:2026-01-05 --payload-file -",
    ),
)
def emit(args: Namespace) -> Exit:
    require_permission(args)
    payload = read_value("payload", args.payload, args.payload_file)
    event = Target(event_name=args.event, waiting_run_id=args.run)
    outcome = act(args, Emit(target=event, payload=payload, force=args.force))
    if (emitted := outcome.emitted) is None:
        raise CommandFailed(
            f"{printable(outcome.text)}.\n"
            "Nothing was emitted. Correct --payload. If you have since deployed code that expects this "
            "payload, add --force to skip the check.",
            Exit.USAGE,
        )
    code = report(args, outcome, document(emitted) if args.json else None)
    for line in () if args.json else first_lines(emitted.woken):
        say(line)
    return code


_ALL: Final = 1_000_000
"""A limit that stands for "all": one command could never answer this many questions."""


@command(
    name="questions",
    about="Lists the questions that wait for an answer. The question that expires next comes first.",
    arguments=partial(arguments.listing, what="questions"),
    examples=("dura questions orders.db",),
)
def questions(args: Namespace) -> Exit:
    """List open questions."""
    return show_list(args, QUESTIONS)


def _answer_arguments(parser: ArgumentParser) -> None:
    # With nargs="?", argparse would not find a task that follows both an option and `--`.
    parser.add_argument(
        "task", metavar="TASK", type=argument_types.text, help=arguments.TASK_HELP
    ).required = False
    arguments.add(
        parser,
        "answer",
        "ANSWER",
        "yes, no, one of the question's choices, a plain value, or a JSON object if the question is a form",
        nargs="?",
    )
    help_text = (
        "instead of TASK: answer all tasks that match and have an open question, for example "
        "'step:dura.undo error:timeout'"
    )
    arguments.add(parser, "--filter", "LINE", help_text, argument_types.conditions, default=None)
    arguments.add(
        parser,
        "--step",
        "STEP",
        "the step whose question to answer; needed if the task has several open questions",
    )
    help_text = (
        "answer only if the task still asks the question with this event_name; the output of --json "
        "has each question's event_name"
    )
    arguments.add(parser, "--question", "EVENT", help_text)
    arguments.allow(parser)
    arguments.yes(parser)
    arguments.reveal(parser)
    arguments.operator(parser)


@command(
    name="answer",
    about=(
        "Answers the question that a task is waiting on. Without ANSWER, the command shows the question, "
        "its details and the valid answers:\n\n"
        "  dura answer orders.db 7f3a9c12\n"
        "  dura answer orders.db 7f3a9c12 yes\n\n"
        "An answer that is not valid for the question exits with 2. Only the first answer counts, and a "
        "second answer exits with 1. --filter gives the same answer to many tasks.\n\n"
        "After a failure, some tasks ask whether to resume or to run their undo steps. Answer `again` to "
        "resume the task and keep its finished steps, or `fail` to run its undo steps. `again` is a "
        "requeue, and needs the same consent as `dura requeue`. `fail` also counts as the answer for a "
        "parent that waits for the task.\n\n"
        "If the question says that an irreversible step may have happened, check whether it did before "
        "you answer. `again` resumes the task even if it was cancelled, and might repeat the "
        "irreversible step. Answer `fail` only if the step did not happen.\n\n"
        "--filter skips and reports a task if the answer is not valid for its question, or if the task has "
        "several open questions. It also skips a question about a step that may already have taken effect. "
        "Check whether that step happened, and then name the question with --step. The exit code is 1 if a "
        "task was skipped, or if nothing matches."
    ),
    takes="(TASK [ANSWER] | --filter LINE ANSWER)",
    arguments=_answer_arguments,
    examples=(
        "dura answer orders.db 7f3a9c12",
        "dura answer orders.db 7f3a9c12 yes --reason 'phoned'",
        """dura answer orders.db 7f3a9c12 '{"hotel": "Ritz", "nights": 2}' --step book""",
        "dura answer orders.db --filter 'step:dura.undo error:NameError' fail",
    ),
)
def answer(args: Namespace) -> Exit:
    """Show what a task asks, or answer it."""
    if args.filter is not None:
        return _answer_matching(args)
    if args.task is None:
        raise CommandFailed(
            "no task was given: give a TASK, or give --filter and an ANSWER to answer several tasks",
            Exit.USAGE,
        )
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
                f"task {task_id} has several open questions: choose one with --step, which can be {steps}",
                Exit.USAGE,
            )
        if meant:
            value = read_answer(meant[0].form, value)
        if holds_mark(value):
            raise CommandFailed(
                f"the answer contains {MARK}, the placeholder for a secret value: nothing was done",
                Exit.USAGE,
            )
        request: Request = Answer(
            target=Target(task_id=task_id), value=value, step=step, seen_event=seen, allow=tuple(args.allow)
        )
        [request] = confirmed(args, engine, [request], [found])
        outcome = perform(engine, request, args.actor, args.reason)
    if not outcome.done:
        raise CommandFailed(outcome.text)  # The outcome's text also explains a missing question.
    text = f"answered {found.task.name} {task_id}: {args.answer}"
    tell(args, text, document(task_id=task_id, answer=value, by=args.actor))
    if outcome.warning:
        note(f"warning: {outcome.warning}")
    return Exit.DONE


def _answer_matching(args: Namespace) -> Exit:
    text = args.task  # Without a task, the answer is the first argument.
    if not args.filter or text is None or args.answer is not None or args.question is not None:
        raise CommandFailed(
            "with --filter, give at least one filter term and an ANSWER, and leave out TASK and --question",
            Exit.USAGE,
        )
    if holds_mark(text):
        raise CommandFailed(
            f"the answer contains {MARK}, the placeholder for a secret value: nothing was done", Exit.USAGE
        )
    # The questions are read before the tasks. So if a task asks a new question after it has matched the
    # filter, that question gets no answer.
    asked: dict[str, list[Question]] = {}
    with open_monitor(args) as monitor:
        snapshot = monitor.snapshot(Want(questions=_ALL, open_failures=True, complete=True))
        doubts = {task_id: group.in_doubt for group in snapshot.asking for task_id in group.task_ids}
        for row in snapshot.questions:
            if row.question is not None and args.step in (None, row.step_name):
                asked.setdefault(row.task_id, []).append(row.question)
    matching = Matching(
        TaskQuery(where=(*args.filter, Condition(field="state", values=tuple(LIVE)))),
        lambda task: task.task_id in asked,
        f"that match {to_line(args.filter)}",
        options=lambda task: _answer_to(asked[task.task_id], text, args.step, doubts.get(task.task_id, ())),
    )
    return act_on_tasks(args, Answer(target=Target(), value=None, allow=tuple(args.allow)), matching=matching)


def _answer_to(asked: list[Question], text: str, step: str | None, doubts: tuple[str, ...]) -> dict[str, Any]:
    """Return the fields of the `Answer` request for one task of a `--filter` selection.

    If the task must be skipped, the field `objection` says why.
    """
    question, value, objection = asked[0], None, None
    if len(asked) > 1:
        objection = (
            "the task has several open questions: choose one with --step, which can be "
            f"{', '.join(quoted(each.step_name) for each in asked)}"
        )
    elif question.in_doubt and step is None:
        objection = (
            "the step is in doubt and may have taken effect: check whether it did, then pass --step "
            f"{quoted(question.step_name)}"
        )
    elif doubts and step is None:
        objection = (
            f"a step is in doubt: {doubt_advice(doubts)}; check whether the step happened, "
            f"then answer this task by its id or pass --step {quoted(question.step_name)}"
        )
    else:
        try:
            value = read_answer(json.loads(question.form), text)
        except InvalidValue as error:
            objection = str(error)
    return {
        "value": value,
        "step": question.step_name,
        "seen_event": question.event_name,
        "objection": objection,
    }


def _show(args: Namespace, found: Found, asked: tuple[Question, ...], now: datetime, *, hidden: bool) -> Exit:
    if args.json:
        say_json(document(task_id=found.task.task_id, questions=asked))
    elif not asked:
        raise CommandFailed(
            f"task {found.task.task_id} has no open question: it is {state_word(found.task.state)}. `dura task` shows "
            "earlier answers."
        )
    else:
        for question in asked:
            _say_question(args, found, question, now, several=len(asked) > 1)
    if hidden:
        note(f"note: {MARK} replaces values that may be secret; --reveal shows them")
    return Exit.DONE if asked else Exit.NOT_DONE


def _say_question(args: Namespace, found: Found, question: Question, now: datetime, *, several: bool) -> None:
    for line in prose_lines(question.text):
        say(line)
    say(f"  {printable(found.task.name)} {found.task.task_id}, {plain(heading(question, now))}")
    for line in for_terminal(json_lines(question.details, JSON_WIDTH)) if details(question) else ():
        say(f"  {line}")
    if question.before_undo:
        _say_plan(args, found.task.task_id, now)
    option = "--step=" if question.step_name.startswith("-") else "--step "
    step = f" {option}{quoted(question.step_name)}" if several else ""
    command = f"dura answer {quoted_path(args.path)} {short_id(found.task.task_id)}"
    say(f"answer: {wanted(question)}")
    say(printable(f"  {command} ANSWER{step}"))


def _say_plan(args: Namespace, task_id: str, now: datetime) -> None:
    try:
        with closing(ReadOnlyDatabase(args.address, lambda: now)) as database:
            plan = plan_again(database.read, database.now(), task_id)
    except (ActionRefused, StoreError) as error:
        note(f"warning: cannot work out what the answer `again` would do: {error}")
        return
    if plan is not None:
        say("if you answer `again`:")
        for each in sentences([plan], database.path, now):
            say(f"  {'warning: ' if each.is_warning else ''}{each.text}")


_PATIENCE: Final = 300.0
"""Seconds that `--watch` waits by default."""

_REFRESH: Final = 0.1


def _send_arguments(parser: ArgumentParser) -> None:
    arguments.add(parser, "task", "TASK", arguments.TASK_HELP)
    arguments.add(parser, "text", "TEXT", "the message, which is sent as a string", nargs="?")
    arguments.add(
        parser,
        "--text-file",
        "FILE",
        "send the text of this file, without its last line break; - is standard input",
        str,
    )
    arguments.add(parser, "--value", "JSON", "send this JSON value instead of TEXT")
    arguments.add(parser, "--value-file", "FILE", "read the value from a file; - is standard input", str)
    arguments.add(
        parser,
        "--topic",
        "TOPIC",
        "the message's topic; always pass it in scripts. Without this option, the topic is `default` if "
        "the task has ever read from that topic. Otherwise, it is the topic that the task waits for or "
        "read last",
    )
    arguments.add(
        parser,
        "--key",
        "KEY",
        "a key that prevents duplicates: if the task was already sent a message with this key, nothing is "
        "sent, and the exit code is 0",
    )
    help_text = (
        "after sending, print what the task publishes, until the task ends or waits for a message or an "
        "answer"
    )
    parser.add_argument("--watch", action="store_true", help=help_text)
    help_text = f"with --watch: give up after this time (default {duration(_PATIENCE)})"
    arguments.add(parser, "--timeout", "DURATION", help_text, argument_types.short_duration)
    arguments.reveal(parser)
    arguments.operator(parser)


@command(
    name="send",
    about=(
        "Sends a message to a task, which reads it with ctx.receive, now or later. If the task has "
        "ended, the message is refused and the exit code is 1.\n\n"
        "With --watch, the exit code is also 1 in each of these cases, although the message was sent:\n"
        "- The task has not read the message, or has set it aside without processing it.\n"
        "- The task has failed or was cancelled.\n"
        "- --timeout has expired."
    ),
    takes="TASK [TEXT]",
    arguments=_send_arguments,
    examples=(
        "dura send orders.db 7f3a9c12 'Where is my order?' --watch",
        """dura send orders.db 7f3a9c12 --value '{"amount": 3}' --topic bids --key bid-17""",
        "git diff | dura send orders.db 7f3a9c12 --text-file -",
    ),
)
def send(args: Namespace) -> Exit:
    if args.timeout is not None and not args.watch:
        raise CommandFailed("--timeout requires --watch", Exit.USAGE)
    require_permission(args)
    message = _message(args)
    with open_monitor(args) as monitor:
        task = find_task(monitor, args.task).task
        before = _task_snapshot(monitor, task.task_id)
        assert before.task is not None
        target = Target(task_id=task.task_id, name=task.name, state=task.state)
        topic = _topic(args, before.task)
        outcome = act(args, Send(target=target, message=message, topic=topic, key=args.key))
        sent = outcome.sent
        assert sent is not None
        if args.json and not args.watch:
            say_json(document(sent))
        elif args.watch:
            note(outcome.text)
        else:
            say(printable(outcome.text))
        if sent.first and (awaited := awaited_topics(before.task)) and topic not in awaited:
            note(
                f"note: the task waits for a message on topic {', '.join(map(quoted, awaited))}, not on "
                f"{quoted(topic)}"
            )
        if args.watch:
            _watch(args, monitor, before, sent)
    return Exit.DONE


def _message(args: Namespace) -> Any:
    if sum(each is not None for each in (args.text, args.text_file, args.value, args.value_file)) != 1:
        raise CommandFailed(
            "give the message in exactly one way: as TEXT, or with --text-file, --value or --value-file",
            Exit.USAGE,
        )
    if args.text is None and args.text_file is None:
        return read_value("value", args.value, args.value_file)
    text = args.text
    if text is None:
        text = read_text(args.text_file, "text").removesuffix("\n").removesuffix("\r")
    if not text:
        empty = quoted('""')
        raise CommandFailed(
            f"the text is empty: nothing was sent. To send an empty string, pass --value {empty}.", Exit.USAGE
        )
    if holds_mark(text):
        raise CommandFailed(
            f"the text contains {MARK}, the placeholder for a secret value: nothing was sent", Exit.USAGE
        )
    return text


def _task_snapshot(monitor: Monitor, task_id: str) -> Snapshot:
    snapshot = monitor.snapshot(Want(task_id=task_id))
    if snapshot.task is None:
        raise CommandFailed(f"task {task_id} was removed from {monitor.path}")
    return snapshot


def _topic(args: Namespace, detail: TaskDetail) -> str:
    topics: list[str] = likely_topics(detail) if args.topic is None else [args.topic]
    if len(topics) > 1:
        raise CommandFailed(
            f"task {detail.task.task_id} waits for several topics: choose one with --topic, which can be "
            f"{', '.join(map(quoted, topics))}",
            Exit.USAGE,
        )
    return topics[0]


def _watch(args: Namespace, monitor: Monitor, snapshot: Snapshot, sent: SentMessage) -> None:
    """Print the task's messages and output since `snapshot`, until it ends, waits for input or times out."""
    patience = _PATIENCE if args.timeout is None else args.timeout
    ends, transcript, detail = time.monotonic() + patience, Transcript(), snapshot.task
    assert detail is not None
    transcript.news(detail, snapshot.taken_at)
    is_over = False
    while True:
        try:
            snapshot = _task_snapshot(monitor, sent.task_id)
        except StoreBusy:
            pass
        else:
            detail = snapshot.task or detail
            is_over = detail.task.state in TERMINAL or (
                detail.task.state == State.SLEEPING and any(awaited_lines(detail)) and not detail.retries
            )
            if not args.json:
                _print_news(transcript, detail, snapshot)
        if is_over or time.monotonic() >= ends:
            break
        time.sleep(_REFRESH)
    if args.json:
        say_json(document(sent, state=detail.task.state, conversation=detail.conversation))
    elif is_terminal(sys.stderr):
        show_progress("")
    _conclude(args, detail, sent, None if is_over else patience)


def _print_news(transcript: Transcript, detail: TaskDetail, snapshot: Snapshot) -> None:
    """Print the new lines of the conversation. On a terminal, also show the end of an unfinished line."""
    lines = transcript.news(detail, snapshot.taken_at)
    if is_terminal(sys.stderr):
        show_progress("")
    for _, line in lines:
        say(plain(line))
    sys.stdout.flush()
    if is_terminal(sys.stderr) and transcript.unfinished:
        show_progress(end_of_line(plain(transcript.unfinished[-1])))


def _conclude(args: Namespace, detail: TaskDetail, sent: SentMessage, waited: float | None) -> None:
    task, where = detail.task, f"{quoted_path(args.path)} {short_id(sent.task_id)}"
    messages = detail.conversation.messages if detail.conversation else ()
    state = next((each.state for each in messages if each.number == sent.number), MessageState.READ)
    if waited is not None:
        raise CommandFailed(
            f"the message was sent, but task {task.task_id} is still {state_word(task.state)} after "
            f"{duration(waited)}.\n"
            f"To see why, run `dura why {where}`."
        )
    for line in awaited_lines(detail):
        note(plain(line))
    if any(wait.question for wait in detail.waits):
        note(f"`dura answer {where}` shows the question.")
    if state is not MessageState.READ:
        how = (
            "has set the message aside without processing it"
            if state is MessageState.SET_ASIDE
            else "has not read it"
        )
        raise CommandFailed(f"the message was sent, but task {task.task_id} {how}. See `dura task {where}`.")
    if task.state in (State.FAILED, State.CANCELLED):
        raise CommandFailed(f"task {task.task_id} has ended as {task.state}. See `dura task {where}`.")
    if task.state == State.COMPLETED:
        note(f"task {task.task_id} has completed")
