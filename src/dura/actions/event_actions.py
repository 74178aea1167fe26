"""Actions that wake waiting tasks: emitting an event, answering a question, and sending a message."""

import json
import re
from contextlib import suppress
from functools import partial
from typing import Any

from dura.actions.action import Action, By, Outcome, Request, Status, Target, as_json, declare, person
from dura.actions.task_request import PlannedRequest, with_plan
from dura.base.argument_checks import check_unreserved_name
from dura.base.clock import from_text
from dura.base.reserved_names import UNDO_QUESTION
from dura.base.runtime.lazy_dataclass import dataclass
from dura.base.states import LIVE, SleepCause
from dura.base.text.display import plural
from dura.base.text.display_zone import date_and_time
from dura.base.text.shell_quoting import json_word
from dura.errors import ActionRefused, EngineError, InvalidValue, StoreError
from dura.store.waits.events import expected_forms
lazy from dura.db.backend import Backend
lazy from dura.engine import DurableEngine
lazy from dura.records.action_previews import Plan
lazy from dura.store.operators.action_preview import plan_again
lazy from dura.store.undo.undo_question import AGAIN
lazy from dura.values.parse_typed_input import payload_objection, read_answer


@declare(
    Action(
        name="emit",
        hotkey="e",
        label="emit event",
        help="Emit an event, and wake the tasks that await it",
        title="Emit an event",
        says="Emits {}",
        verb="emit",
        past="Emitted",
        thing="event",
        ends_waits=True,
    )
)
@dataclass(frozen=True, slots=True, kw_only=True)
class Emit(Request):
    """Emit the target's event."""

    payload: Any = None
    force: bool = False
    """Whether to emit a payload that fits none of the types that the waiting tasks have recorded."""

    @classmethod
    def why_not(cls, target: Target) -> str | None:
        """Refuse only if the target is a question. Otherwise the user may type the name of any event."""
        return None if target.question is None else "this question waits for an answer, not for an event"

    @classmethod
    def unfit(cls, target: Target) -> str:
        return "" if target.event_name else "without an event"

    @classmethod
    def is_likely(cls, target: Target) -> bool:
        return bool(target.event_name) and target.state in (None, *LIVE)

    @property
    def written(self) -> object:
        return self.payload

    def command(self) -> tuple[list[str], list[str]]:
        run = self.target.waiting_run_id
        options = [f"--payload={as_json(self.payload)}", *([f"--run={run}"] if run else [])]
        return [self.target.event_name or ""], [*options, "--force"] if self.force else options

    def call(self, engine: DurableEngine, actor: By, reason: str | None) -> Outcome:
        """Emit the event. The request is skipped if the event was already emitted."""
        target = self.target
        if not self.force and (why := self._objection(engine)):
            return Outcome(
                f"no task that waits for {target.title} can read this payload: {why}", Status.REFUSED
            )
        emitted = engine.emit_event(
            event_name=target.event_name or "",
            payload=self.payload,
            actor=actor,
            reason=reason,
            seen_run_id=target.waiting_run_id,
        )
        if not emitted.first:
            text = (
                f"{target.title} was already emitted, and an event keeps its first payload: nothing changed"
            )
            return Outcome(text, Status.SKIPPED, emitted=emitted)
        woken = (
            f"woke {plural(len(emitted.woken), 'task')}" if emitted.woken else "no task was waiting for it"
        )
        return Outcome(f"emitted {target.title}: {woken}", emitted=emitted)

    def _objection(self, engine: DurableEngine) -> str | None:
        name = check_unreserved_name(self.target.event_name or "", "an event's name")
        forms = engine.database.read(partial(expected_forms, event=name, now=engine.database.now()))
        if not forms:
            return None
        return payload_objection(forms, self.payload)


@declare(
    Action(
        name="answer",
        hotkey="i",
        label="answer",
        help="Answer a question that a task asks",
        title="Answer {}",
        says="Wakes {} with your answer",
        verb="answer",
        past="Answered",
        thing="question",
        ends_waits=True,
    )
)
@dataclass(frozen=True, slots=True, kw_only=True)
class Answer(PlannedRequest):
    """Answer a question that the target's task asks."""

    takes_consent = True

    value: Any
    step: str | None = None
    """The name of the step that asks. It is needed only if the task has several open questions."""
    seen_event: str | None = None
    """The event name of the question that the operator saw. The answer is skipped if the task has asked again."""

    @classmethod
    def why_not(cls, target: Target) -> str | None:
        if target.question is not None or target.undo_question:
            return None
        if target.sleep_cause == SleepCause.EVENT and not target.event_name:
            return f"open {target.title} with enter to see and answer its question"
        return "no question under the cursor"

    @classmethod
    def unfit(cls, target: Target) -> str:
        """Leave out all questions but "resume or undo?", since each has its own form."""
        return "" if target.undo_question else target.state or "no longer waiting"

    @property
    def has_preview(self) -> bool:
        """Whether this answers `again` to the question whether to undo, which is a requeue."""
        return self.value == AGAIN and self.step in (None, UNDO_QUESTION)

    @property
    def written(self) -> object:
        return self.value

    def command(self) -> tuple[list[str], list[str]]:
        question = self.target.question
        answer = self.value if question is None else _typed(json.loads(question.form), self.value)
        seen = self.seen_event if question is None else question.event_name
        return [self.task_id, answer], [f"--question={seen}", *PlannedRequest.command(self)[1]]

    def plan(self, database: Backend) -> Plan | None:
        """Return the plan for resuming the task, or None unless the answer is `again`."""
        return plan_again(database.read, database.now(), self.task_id) if self.has_preview else None

    def worded(self, refusal: EngineError) -> str:
        """Return the refusal's message, with its ISO timestamp reformatted for people."""
        stored_time = r"(?<= at )\d{4}-\d\d-\d\dT[\d:.]+(Z|\+00:00)"
        return re.sub(stored_time, lambda found: date_and_time(from_text(found[0])), str(refusal), count=1)

    def has_moved_on(self, refusal: ActionRefused) -> bool:
        """Whether the task has changed since it was seen. It may be in the same state, but ask another question."""
        return refusal.superseded or refusal.present is not None

    def call(self, engine: DurableEngine, actor: By, reason: str | None) -> Outcome:
        """Answer the question. The request is skipped if it is already answered, or the task now asks another one."""
        plan = None
        with suppress(StoreError):  # The plan only informs the operator, so answer even without it.
            plan = self.confirmed_plan(engine)
        engine.answer_question(
            task_id=self.task_id,
            answer=self.value,
            step=self.step,
            actor=actor,
            reason=reason,
            seen_event=self.seen_event,
            allow=self.allowed,
        )
        return with_plan(Outcome(f"answered {self.target.title}"), plan, engine, only_warnings=True)


@declare(
    Action(
        name="send",
        hotkey="m",
        label="send message",
        help="Send a message to a task",
        title="Send a message to {}",
        says="Sends a message to {}",
        verb="send",
        thing="message",
        states=frozenset(LIVE),
        needs="only a task that has not ended can receive messages",
    )
)
@dataclass(frozen=True, slots=True, kw_only=True)
class Send(Request):
    """Send a message to the target's task."""

    message: Any
    topic: str = "default"
    key: str | None = None

    @classmethod
    def is_likely(cls, target: Target) -> bool:
        return target.converses

    @property
    def written(self) -> object:
        return self.message

    def command(self) -> tuple[list[str], list[str]]:
        names, topic = [self.target.task_id or ""], f"--topic={self.topic}"
        if isinstance(self.message, str) and self.message:
            return [*names, self.message], [topic]
        return names, [f"--value={as_json(self.message)}", topic]

    def call(self, engine: DurableEngine, actor: By, reason: str | None) -> Outcome:
        """Send the message. The request is skipped if the task has already been sent a message with this key."""
        target = self.target
        sent = engine.send_message(
            task_id=target.task_id or "",
            message=self.message,
            topic=self.topic,
            key=self.key,
            actor=person(actor),
            reason=reason,
        )
        if not sent.first:
            text = (
                f"{target.title} already has a message with this key (message {sent.number}): nothing was "
                "sent"
            )
            return Outcome(text, Status.SKIPPED, sent=sent)
        topic = "" if sent.topic == "default" else f", on topic {sent.topic}"
        return Outcome(f"sent message {sent.number} to {target.title}{topic}", sent=sent)


def _typed(form: dict[str, Any], value: Any) -> str:
    """Return the command-line text that `dura answer` would parse as `value`.

    Raises:
        ValueError: No text is parsed as exactly this value.
    """
    ways = [value] if isinstance(value, str) else []
    if form.get("type") == "boolean":
        ways = ["yes" if value else "no"]
    for text in (*ways, json_word(as_json(value))):
        with suppress(InvalidValue):
            if as_json(read_answer(form, text)) == as_json(value):
                return text
    raise ValueError(
        "`dura answer` would read this answer as a different value, or reject it, so there is no command "
        "to copy. Give the answer in dura-tui instead."
    )
