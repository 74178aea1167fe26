"""Converts what waits receive: the answers of `ctx.ask`, the payloads of events, and messages.

A question is stored with a "form": a JSON Schema for its answer, from which tools prompt the person.

A message that is not valid is set aside, and is then "on offer": corrected code should get it, but the code
that rejected it should not.

A replay repeats the `receive` call that rejected the message, and so reveals the type that this call has now.
If the message is valid for that type, the next `receive` with the same type and topic takes it. Other
`receive` calls never do, since the message was not meant for them.

After `ctx.restart`, unchanged code may make that call with another type, because the task has other
arguments. So the new type must then include all union members of the old type. If it has more members, the
function's code must also have changed.
"""

from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace
from functools import cache, partial
from itertools import dropwhile
from typing import Any, Final, NoReturn

from dura.app.calls.send_message import Misfit
from dura.app.definitions.code_checksums import checksum_of, members_of
from dura.app.execution.execution import Execution
from dura.app.replay.replay import Stop
from dura.base.argument_checks import check_name, check_optional_name
from dura.base.ids import new_id
from dura.base.log import logger_of
from dura.base.reserved_names import ANSWER, WaitKind, WaitTarget
from dura.base.runtime.lazy_dataclass import dataclass
from dura.base.states import OutcomeKind
from dura.base.text.display import printable
from dura.errors import Unfit
from dura.records.discrepancy_kinds import DiscrepancyKind
from dura.store.steps.discrepancies import NewDiscrepancy
from dura.store.waits import messages
from dura.store.waits.messages import Offer, Refuser
from dura.store.waits.question_json import (
    asked_again,
    checksum,
    checksum_of_content,
    content,
    is_same_question,
)
from dura.store.waits.waits import Wait
from dura.values.codecs.builder import codec_of, form_of, payload_form
from dura.values.codecs.codec import Codec, as_new
from dura.values.constraints import validate
from dura.values.parse_typed_input import fit_answer
from dura.values.payloads import as_json, load_named
from dura.values.stored_json import decode, encode

NO_DEFAULT: Final[Any] = sentinel("NO_DEFAULT")


logger = logger_of("dura.app")

_MAX_REFUSAL_CHARS: Final = 500

_MAX_CACHED_MISFITS: Final = 10_000

_misfits: Final[set[tuple[Codec, str, int]]] = set()
"""A cache of the (codec, task id, message number) that failed validation, so that later runs can skip them."""


@dataclass(frozen=True, slots=True)
class Question:
    """One of the questions that you pass to `ctx.ask_all`.

    The parameters `name`, `question`, `kind`, `details`, `to` and `default` mean the same as those of
    `Context.ask`.
    """

    name: str
    question: str
    kind: Any = bool
    details: Any = None
    to: str | None = None
    default: Any = NO_DEFAULT


def new_question(step: str, question: str, kind: Any, details: Any, to: str | None) -> tuple[WaitTarget, str]:
    """Check a question, and return the target of the wait for its answer, and the JSON to store.

    If a replay produces different JSON than was stored, the question is asked again.
    """
    document = {
        "question": check_name(question, "question"),
        "details": as_json(details),
        "form": form_of(kind),
        "to": check_optional_name(to, "to"),
    }
    return WaitTarget(f"{ANSWER}{new_id()}", WaitKind.ANSWER), encode(
        document, f"the details of question {step!r}"
    )


def read_answer(run: Execution, asking: Wait, kind: Any, payload: Any, classes: Any, *, is_new: bool) -> Any:
    """Return the answer in an event's payload, converted to the type `kind`.

    An answer counts only for the question that was shown. So a question that has changed since is asked again,
    unless a step has finished after the answer. That step may itself have changed the data that the question shows.

    A form cannot express everything that a type demands, such as a model's validators. If the type rejects
    the answer, the question is asked again. But if the code has changed the form since, or an earlier run has
    already continued with this answer, `Unfit` is raised instead. `is_new` is true if no run has accepted the answer.
    """
    assert asking.question is not None
    # The history has the question if the answer came while the task was not asleep at it.
    asked = run.replay.history.questions.get(asking.step)
    has_changed = "content" in payload and payload["content"] != checksum_of_content(asking.question)
    if asked is not None and not is_same_question(asked, asking.question):
        has_changed |= "content" not in payload or payload["form"] != checksum(form_of(kind))
    if has_changed and run.replay.ending is None and not _has_step_after(run, asking.step):
        noted = asked_again(asking.question, "the question has changed since it was shown", "dropped")
        run.waits.ask_again(replace(asking, question=noted), has_changed=True)
        raise run.lifecycle.pause()
    try:
        answer = _read(load_named, kind, payload["answer"], classes, is_new=is_new)
    except Unfit as error:
        # The checksum also differs if the stored form lacks the names of its choices.
        has_same_form = payload.get("form") == checksum(form_of(kind)) or (
            asked is not None and is_same_question(asked, asking.question)
        )
        if (
            run.replay.collects_undos
            or not has_same_form
            or (not is_new and _has_gone_past(run, asking.step))
        ):
            raise
        why = error.about("it")
        run.waits.ask_again(replace(asking, question=asked_again(asking.question, why)))
        raise run.lifecycle.pause() from error
    if has_changed:
        changed = encode(content(asking.question), "the question")
        run.store.report_discrepancy(NewDiscrepancy(DiscrepancyKind.ANSWER, asking.step, changed))
    return answer


def read_event(kind: Any, step: str, payload: Any, classes: Any, *, is_new: bool) -> Any:
    """Convert an event's payload. An error names the waiting step, so that an operator can replace the payload."""
    try:
        return _read(read_payload, kind, payload, classes, is_new=is_new)
    except Unfit as error:
        error.wait = step, payload_form(kind)
        raise


def read_payload(codec: Codec, payload: Any, classes: Any) -> Any:
    """Convert an event's payload or a message. A person may have typed it, so fall back to `fit_answer`."""
    try:
        return load_named(codec, payload, classes)
    except Unfit:
        with suppress(Exception):  # `codec.schema()` fails for some types.
            return load_named(codec, fit_answer(codec.schema(), payload), classes)
        raise


def _has_step_after(run: Execution, name: str) -> bool:
    """Whether an earlier run has finished a step, a spawn or a send after the outcome of `name` was stored."""
    history = run.replay.history
    return not history.steps.keys().isdisjoint(dropwhile(name.__ne__, history.outcomes))


def _has_gone_past(run: Execution, name: str) -> bool:
    """Whether an earlier run has stored an outcome after the answer `name`. Other answers do not count."""
    outcomes = run.replay.history.outcomes
    return any(outcomes[step].kind != OutcomeKind.ANSWER for step in dropwhile(name.__ne__, outcomes))


def read_message(run: Execution, step: str, codec: Codec, payload: Any, classes: Any) -> Any:
    """Convert a stored message for the `ctx.receive` call named `step`.

    Raises:
        Misfit: The message is not valid, and has to be set aside.
        Unfit: The message is not valid, but an earlier run has already used it.
    """
    # A refused message loses its outcome at once, so a later outcome shows that the task has used this one.
    if run.replay.has_used(step):
        return read_payload(codec, payload, classes)
    try:
        return as_new(read_payload, codec, payload, classes)
    except Unfit as error:
        raise Misfit(error.about("it")) from error


def set_aside(run: Execution, receiving: Wait, misfit: Misfit) -> NoReturn:
    """Set aside a message of the wrong type, and stop the function. Its replay waits for another message."""
    if run.replay.collects_undos:
        raise Stop  # No earlier run got past this call, so there are no more undo steps to collect.
    members = sorted(members_of(receiving.message_type))
    refuser = Refuser(receiving.step, members, checksum_of(run.definition.fn))
    run.waits.reject_message(receiving, refuser, printable(str(misfit))[:_MAX_REFUSAL_CHARS])
    # The log omits the validation error, which may quote a secret.
    logger.warning(
        "%s: task %s has set aside a message that is not valid for step %r. `dura task` shows why",
        *(run.claim.task.name, run.task_id, receiving.step),
    )
    raise run.lifecycle.pause()


def offered(run: Execution, receiving: Wait) -> tuple[int, ...]:
    """Return the numbers of the set-aside messages that the `ctx.receive` call `receiving` may take.

    This must be called for every `receive`, also for replayed ones, because it learns their current types.
    """
    read_offers(run)
    offers: _Offers | None = run.parts.get(_Offers)
    if offers is None:
        return ()
    return offers.for_receive(receiving.step, receiving.subject, receiving.message_type)


def read_offers(run: Execution) -> None:
    """Load the task's set-aside messages, once per run. An async run does so before it calls its function."""
    if run.claim.settings.has_refusals and run.replay.ending is None and _Offers not in run.parts:
        read = partial(messages.on_offer, task_id=run.task_id, now=run.store.guarded(run.database.now))
        run.parts[_Offers] = _Offers(run.task_id, run.definition.fn, run.store.read(read))


class _Offers:
    """A snapshot of a task's set-aside messages, which one run matches with its `ctx.receive` calls."""

    def __init__(self, task_id: str, function: Callable[..., Any], offers: list[Offer]) -> None:
        self._task_id = task_id
        self._checksum = cache(partial(checksum_of, function))
        self._by_receive: dict[tuple[str, str], list[Offer]] = {}
        """The set-aside messages, by the name of the step that rejected them and by their topic."""
        self._fitting: list[tuple[str, Any, list[int]]] = []
        """Entries (topic, type, message numbers): a `receive` with that topic and type may take those messages."""
        for offer in offers:
            self._by_receive.setdefault((offer.refuser.step, offer.topic), []).append(offer)

    def for_receive(self, step: str, topic: str, kind: Any) -> tuple[int, ...]:
        refused = self._by_receive.pop((step, topic), [])
        if numbers := [
            each.number for each in refused if self._is_meant(each, kind) and self._fits(each, kind)
        ]:
            self._fitting.append((topic, kind, numbers))
        return tuple(
            number for *receive, numbers in self._fitting if receive == [topic, kind] for number in numbers
        )

    def _is_meant(self, offer: Offer, kind: Any) -> bool:
        if offer.is_of_this_round:
            return True
        before, now = set(offer.refuser.members), members_of(kind)
        return before == now or (before < now and offer.refuser.checksum != self._checksum())

    def _fits(self, offer: Offer, kind: Any) -> bool:
        codec = codec_of(kind)
        if (key := (codec, self._task_id, offer.number)) in _misfits:
            return False
        try:
            as_new(read_payload, codec, decode(offer.value), offer.classes and decode(offer.classes))
        except Exception:  # noqa: BLE001 - a message that was set aside must not make its task fail
            if len(_misfits) >= _MAX_CACHED_MISFITS:
                _misfits.clear()
            _misfits.add(key)
            return False
        return True


def _read(
    load: Callable[[Codec, Any, Any], Any], kind: Any, stored: Any, classes: Any, *, is_new: bool
) -> Any:
    """Convert a payload with `load`, and check its class and its constraints if no run has accepted it yet."""
    if not is_new:
        return load(codec_of(kind), stored, classes)
    value = as_new(load, codec_of(kind), stored, classes)
    validate(kind, value)
    return value
