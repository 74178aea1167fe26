"""Decides whether a task's `send` delivers its message, or repeats a call that has delivered it.

Between steps, a send is matched like a spawn (see `app/replay/spawn_matching.py`). It is a step of its own, or in a
transaction a write. Anywhere else it is an effect (see `app/execution/spawns/effects.py`).
"""

import json
from collections.abc import Callable
from functools import partial
from typing import Any, NamedTuple

from dura.app.execution.current_execution import records_transactions, scope_in_context
from dura.base.runtime.lazy_dataclass import dataclass
from dura.engine import DurableEngine
from dura.errors import ActionRefused, TaskNotFound
from dura.store.waits.messages import NewMessage
from dura.values.codecs.builder import codec_of
from dura.values.payloads import as_payload, encode_payload, without_list_marks
lazy from dura.app.execution.execution import Execution
lazy from dura.app.execution.handled_error import handled_error
lazy from dura.app.execution.store_access import Write
lazy from dura.app.replay.spawn_matching import Call


class Misfit(Exception):  # noqa: N818 - it never reaches the application
    """Raised when a message is not valid for the type that `ctx.receive` asks for."""


class Sending(NamedTuple):
    """How a replay recognises a message."""

    kind: type
    by_position: bool


@dataclass(frozen=True)
class _Reread:
    """Converts a stored topic, message and classes to what today's class `kind` gives."""

    kind: type

    def __call__(self, stored: list[Any]) -> list[Any]:
        topic, message, classes = stored
        codec = codec_of(self.kind)
        # Two classes with the same fields are different messages.
        return [topic, as_payload(codec.load(message)), classes] if classes == codec.wanted else stored


def new_message(run: Execution | None, task_id: str, message: Any, topic: str, key: str | None) -> NewMessage:
    """Check and encode the arguments of `handle.send`. `run` is the sending run, or None outside of tasks."""
    payload = encode_payload(message, f"the message to task {task_id}")
    return NewMessage.of(task_id, payload, topic, key, None if run is None else run.task_id)


def is_step(run: Execution) -> bool:
    """Whether a message that `run` sends now should be recorded as a step."""
    return run.caller.is_replayed() and not run.lifecycle.is_reported and not run.database.in_transaction()


def send_now(
    run: Execution | None,
    new: NewMessage,
    sending: Sending,
    send: Callable[[NewMessage], bool],
    write: Write | None,
    engine: DurableEngine,
) -> bool:
    """Send a message that is not a step, unless it repeats one. Return False if its own key was used before.

    Args:
        run: The sending run, or None outside of tasks.
        new: The message.
        sending: How a replay recognises it.
        send: Stores a message.
        write: The application's transaction, unless the call is in none, or in the function's own block.
        engine: The receiver's store.
    """
    if new.key is not None:
        return send(new)
    if run is None:
        send(new)
    elif (
        run.caller.is_replayed()
        and records_transactions(run)
        and (write or run.spawns.block())
        and run.definition.is_in(engine)
    ):
        run.spawns.send_at_once(_call(f"send({new.task_id!r})", new, sending), new, write)
    else:
        text = new.identity(begun_before_3=run.replay.history.begun_before_3)
        if (key := run.spawns.next_key("send", new.task_id, new.topic, text, receiver=new.task_id)) is None:
            run.spawns.effects.note_send(new)
        send(new._replace(key=key))
    return True


def name_and_key(
    run: Execution, receiver: str, new: NewMessage, sending: Sending
) -> tuple[str, Callable[[], str]]:
    """Return the name of the step that sends `new` to `receiver`, and the function that gives its key.

    The key keeps a step that is interrupted before its outcome is stored from sending the message twice.
    """
    replay, history, scope = run.replay, run.replay.history, scope_in_context()
    if new.key is not None or run.lifecycle.stopped:
        name = replay.names.numbered(f"send {new.key!r} to {receiver}")
        run.steps.note_send(scope + name, None)
        return name, partial(run.store.key_of, name)
    call = _call(f"{scope}send to {receiver}", new, sending)
    # A send from before format 19 has no record, so only its position identifies it.
    while (
        name := replay.names.numbered(f"send to {receiver}")
    ) in history.failure_path and not call.in_handler:
        pass
    if name in history.outcomes and not run.spawns.matcher.has_record(name):
        return name, partial(run.store.key_of, name)
    with run.spawns.deferring():
        if not run.spawns.matcher.match(call):
            run.spawns.matcher.place(call)
    if not call.is_repeated or history.outcomes[call.step].kind is not None:
        run.steps.note_send(call.step, call.record())
    if call.in_handler:
        run.failures.path.note_call(call, handled_error())
    name = call.step.removeprefix(scope)
    # With the message in the key, a replay that has another one does not take it for sent.
    content = () if sending.by_position or history.begun_before_3 else (call.params,)
    return name, partial(run.store.key_of, name, *content)


def send_in_step(send: Callable[[NewMessage], bool], step_key: Callable[[], str], new: NewMessage) -> Any:
    """Send a message as the function of a step.

    If the receiver refuses the message or does not exist, the error is returned as a dict instead of being
    raised, because retrying the step would not help.
    """
    try:
        return send(new._replace(key=new.key or step_key())) or new.key is None
    except (ActionRefused, TaskNotFound) as error:
        return {"refused": str(error), "state": getattr(error, "present", None)}


def sent(result: Any) -> Any:
    """Return the stored result of `send_in_step`, or raise the error that it records."""
    if not isinstance(result, dict):
        return result
    if result["state"] is None:
        raise TaskNotFound(result["refused"])
    raise ActionRefused(result["refused"], present=result["state"])


def _call(series: str, new: NewMessage, sending: Sending) -> Call:
    return Call(
        series=series,
        stem=series,
        params=f"[{json.dumps(new.topic)}, {new.value}, {without_list_marks(new.classes) or 'null'}]",
        reread=_Reread(sending.kind),
        in_handler=handled_error() is not None,
        by_position=sending.by_position,
    )
