"""The sentences of findings: what would happen, and what to do."""

from __future__ import annotations

import json
from typing import Final

from dura.app.dry_run.judging import Observation
from dura.records.dry_run import FindingKind, Judgement

_WOULD: Final = {
    "task": "spawn",
    "map": "spawn the tasks of",
    "sleep": "sleep in",
    "event": "wait for",
    "receive": "wait for a message in",
    "question": "ask",
    "undo": "run the undo step",
}


def sentences(seen: Observation, task_name: str, count: int) -> tuple[str, str]:
    """The message and the advice for `count` tasks."""
    message, advice = _sentences(seen, task_name, count == 1)
    tasks = f"{count:,} {'task' if count == 1 else 'tasks'} of `{task_name}`"
    needs_advice = (
        seen.judgement in (Judgement.UNSAFE, Judgement.UNDECIDED) or seen.kind is FindingKind.REMOVED
    )
    return f"{tasks} {message}", advice if needs_advice else ""


def allowed_by(seen: Observation, task_name: str) -> str | None:
    """The name with which the caller can accept a finding; None if there is none."""
    if seen.kind is FindingKind.UNKNOWN_NAME:
        return task_name
    if seen.kind in (FindingKind.NEEDS_RESULT, FindingKind.RAISES, FindingKind.WRITES, FindingKind.HANGS):
        return None
    if seen.kind is FindingKind.STRANDED:
        return seen.recorded or seen.step
    return seen.step or seen.recorded


def _sentences(seen: Observation, task_name: str, is_one: bool) -> tuple[str, str]:
    step, recorded, detail = seen.step, seen.recorded, seen.detail
    they, their, them, have, s = (
        ("it", "its", "it", "has", "s") if is_one else ("they", "their", "them", "have", "")
    )
    would, allow = f"would {_WOULD.get(seen.what, 'run')} `{step}`", f"allow `{allowed_by(seen, task_name)}`"
    match seen.kind:
        case FindingKind.ASKED_AGAIN if recorded is None:
            return (
                f"would ask `{step}` again, because its text, details or type have changed.",
                f"Keep the question as it was for {them}. If people should see the new one, {allow}.",
            )
        case FindingKind.STRANDED if recorded is None:
            return (
                f"wait{s} in `{step}` for something else than the code does, and would be stuck there.",
                f"Keep the kind and the topic of that wait until {they} {have} passed it.",
            )
        case FindingKind.STRANDED:
            instead = "" if step is None else f", and `{step}` would not wake {them}"
            return (
                f"wait{s} for `{recorded}` without end. The code does not wait for that{instead}.",
                f"Keep that wait until {they} {have} passed it. If something still ends it, {allow}.",
            )
        case FindingKind.RENAMED if step is None:
            return (
                f"{have} finished steps, and would repeat them, because the function takes no context any more.",
                "Give the new function another name, and keep the old one until its tasks have ended.",
            )
        case FindingKind.RENAMED | FindingKind.ASKED_AGAIN | FindingKind.WAITS_AGAIN:
            reach = f"may never reach {their}" if detail == "perhaps" else f"never reach {their} {detail}"
            return (
                f"{would}, and {reach} `{recorded}`.",
                f"{_if_renamed(seen)} If it is something else, {allow}.",
            )
        case FindingKind.INSERTED:
            return (
                f"{would}, although {they} {have} passed that place.",
                f"To leave {them} out, put it under `if ctx.patched({json.dumps(step, ensure_ascii=False)}):`. To let {them} do it, {allow}.",
            )
        case FindingKind.PAST_ROUNDS:
            return (
                f"{would} and the like for rounds that are past: {detail} times in the example.",
                "To begin with the next round, put it under `if ctx.patched(...):`, with the round in the name. To catch up on "
                "the past rounds, allow their names with a `*`.",
            )
        case FindingKind.REMOVED:
            return (
                f"would go on without {their} `{recorded}`.",
                "That is safe if you removed it. If you renamed it and moved it further down, it would happen again.",
            )
        case FindingKind.LOST_UNDO if recorded is None:
            return f"could not be undone: {detail}", f"Keep the old steps until {they} {have} ended."
        case FindingKind.LOST_UNDO:
            return (
                f"owe{s} the undo step `{recorded}`, which the code does not register.",
                f"Keep it, with its name, until {they} {have} ended. If it is not needed any more, {allow}.",
            )
        case FindingKind.OTHER_ARGUMENTS:
            return f"would get the task that `{step}` has spawned with other arguments.", ""
        case FindingKind.UNKNOWN_NAME:
            return (
                "would wait for ever, because the application has no task of that name.",
                f"If you renamed it, add `was={json.dumps(task_name, ensure_ascii=False)}` to `@app.task`. If another application runs it, {allow}.",
            )
        case FindingKind.UNFIT:
            unused = "" if step is None else f" If the function never reads it, {allow}."
            return (
                f"would be stuck: {detail}",
                f"Let the code accept what is stored, for example with a default for a new field.{unused}",
            )
        case FindingKind.UNFIT_MESSAGE:
            return (
                f"would set aside a message that does not fit `{step}`: {detail}",
                f"Let the type accept it. If the message is wrong, {allow}.",
            )
        case FindingKind.UNREADABLE:
            return f"cannot be read: {detail}", "Run `dura check` on the store."
        case _:
            return _cut_short(seen, they, their, s)


def _cut_short(seen: Observation, they: str, their: str, s: str) -> tuple[str, str]:
    step, detail = seen.step, seen.detail
    short = seen.judgement is not Judgement.SAFE
    before = f" before coming to where {they} stand{s}" if short else f" after {their} last finished step"
    match seen.kind:
        case FindingKind.NEEDS_RESULT:
            rest = "the rest is unknown" if short else f"{their} unread messages were not checked"
            return (
                f"cannot be followed without the result of `{step}`, so {rest}.",
                "If that call is new, put it under `if ctx.patched(...):`. If you renamed it, add `was=`.",
            )
        case FindingKind.WRITES:
            return (
                f"write{s} to a store between steps{before}, which a dry run cannot follow.",
                "Put that write into a step.",
            )
        case FindingKind.HANGS:
            return (
                f"hang{s} between steps{before}{detail}.",
                "Put what takes long into a step, or raise the timeout.",
            )
        case _:
            return (
                f"would raise an exception{before}: {detail}",
                "The function runs without its hooks here. Look at the example in the debugger.",
            )


def _if_renamed(seen: Observation) -> str:
    if seen.was is not None:
        return f"If you renamed it, add `was={json.dumps(seen.was, ensure_ascii=False)}`."
    if seen.what == "task":
        return "If you renamed the task, add `was=` with its old name to `@app.task`. A key or a scope has to stay as it was."
    return f"If you renamed it or its scope, keep the name `{seen.recorded}`."
