"""What the real SDK of Sentry would send about tasks."""

import json
import logging
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from functools import wraps
from types import SimpleNamespace
from typing import Any

import pytest
import sentry_sdk
from sentry_sdk.envelope import Envelope
from sentry_sdk.integrations.dedupe import DedupeIntegration
from sentry_sdk.integrations.logging import LoggingIntegration
from sentry_sdk.integrations.threading import ThreadingIntegration

from dura import AsyncContext, Context, Dura, GiveUp, RetryAfter, Step
from dura.contrib.sentry import Sentry
from dura.testing import Sandbox
from support.processes.sandboxes import sandbox_on
from support.processes.waiting import wait_until
from support.scenarios.kinds import both_kinds, task_of

SECRET = "hunter2"
IS_VERSION_2 = sentry_sdk.VERSION.startswith("2.")  # Under `.ci/run oldest-sentry`.
NO_VARIABLES = (
    {"include_local_variables": False}
    if IS_VERSION_2
    else {"data_collection": {"stack_frame_variables": False}}
)


class Outbox(sentry_sdk.Transport):
    """Keeps events instead of sending them."""

    def __init__(self) -> None:
        super().__init__()
        self.events: list[Any] = []

    def capture_envelope(self, envelope: Envelope) -> None:
        self.events += filter(None, [envelope.get_event()])


class DeclinedError(Exception):
    pass


@pytest.fixture(scope="module", autouse=True)
def unpatched() -> Iterator[None]:
    """The SDK replaces these methods for good."""
    with pytest.MonkeyPatch.context() as patch:
        for owner, name in (
            (threading.Thread, "start"),
            (ThreadPoolExecutor, "submit"),
            (logging.Logger, "callHandlers"),
        ):
            patch.setattr(owner, name, getattr(owner, name))
        yield


@pytest.fixture
def events(request: pytest.FixtureRequest) -> Iterator[list[Any]]:
    """With a client that also makes events of logged errors."""
    client = sentry_sdk.Client(
        transport=(outbox := Outbox()),
        default_integrations=False,
        integrations=[DedupeIntegration(), ThreadingIntegration(), LoggingIntegration(None, logging.ERROR)],
        release="test",
        **getattr(request, "param", {} if IS_VERSION_2 else {"data_collection": {}}),
    )
    sentry_sdk.get_global_scope().set_client(client)
    with sentry_sdk.isolation_scope():
        yield outbox.events
    sentry_sdk.get_global_scope().set_client(None)
    client.close()


@pytest.fixture
def sandbox() -> Iterator[Sandbox]:
    with sandbox_on(None) as sandbox:
        yield sandbox


@pytest.fixture
def app(sandbox: Sandbox, events: list[Any]) -> Dura:
    app = Dura("app.db")
    app.hook(Sentry())
    return app


def charge() -> None:
    raise DeclinedError("no funds")


def summary(event: Any) -> tuple[str, str, str | None]:
    """The class and the text of the exception, and the function that has raised it."""
    exception = event["exception"]["values"][-1]
    frames = exception.get("stacktrace", {}).get("frames", [{}])
    return exception["type"], exception["value"], frames[-1].get("function")


@both_kinds
@pytest.mark.parametrize("undoes", [False, True])
@pytest.mark.parametrize("in_step", [False, True])
def test_final_failure_is_one_event_with_the_real_exception(
    app: Dura, sandbox: Sandbox, events: list[Any], kind: str, undoes: bool, in_step: bool
) -> None:
    @task_of(app, kind, attempts=2, queue="orders")
    async def order(ctx: AsyncContext) -> None:
        if undoes:
            ctx.on_failure("refund", str)
        await ctx.sleep("nap", 1)
        await ctx.step(Step("charge", attempts=2), charge) if in_step else charge()

    handle = order.options(meta={"tenant": "acme", "otel.baggage": "user=ann"}).spawn()
    sandbox.advance(hours=1)
    [event] = events
    assert summary(event) == ("DeclinedError", "no funds", "charge")
    assert (event["transaction"], event["exception"]["values"][-1]["module"]) == ("order", __name__)
    tags = {
        "dura.task.name": "order",
        "dura.task.queue": "orders",
        "dura.task.id": handle.task_id,
        "tenant": "acme",
    }
    assert event["tags"] == tags | ({"dura.step.name": "charge"} if in_step else {})


@pytest.mark.combining(2)
@pytest.mark.parametrize(
    "events",
    [{"ignore_errors": [each]} for each in (DeclinedError, "DeclinedError", f"{__name__}.DeclinedError")],
    indirect=True,
)
@pytest.mark.parametrize("in_step", [False, True])
@pytest.mark.parametrize(("amount", "expected"), [("1", []), ("no number", ["ValueError"])])
def test_an_ignored_error_is_no_event_after_undo_steps_but_their_failure_is(
    app, sandbox, events, in_step, amount, expected
):
    @app.task(attempts=1, ask_before_undo=False)
    def order(ctx: Context):
        ctx.on_failure(Step("refund", attempts=1), int, amount)
        ctx.step(Step("charge", attempts=1), charge) if in_step else charge()

    handle = order.spawn()
    sandbox.advance(hours=1)
    assert (handle.status(), [summary(event)[0] for event in events]) == ("failed", expected)


@both_kinds
def test_retries_pauses_waits_and_cancellations_send_nothing(
    app: Dura, sandbox: Sandbox, events: list[Any], kind: str
) -> None:
    errors = [OSError(), RetryAfter(1)]

    def call() -> None:
        if errors:
            raise errors.pop()

    @task_of(app, kind)
    async def job(ctx: AsyncContext) -> None:
        ctx.on_failure("refund", str)
        await ctx.step("call", call)
        await ctx.wait_for_event("never")

    handle = job.spawn()
    sandbox.advance(hours=1)
    handle.cancel()
    sandbox.drain()
    assert (handle.status(), errors, events) == ("cancelled", [], [])


def test_failed_undo_step_and_missed_deadline_are_one_event_each(
    app: Dura, sandbox: Sandbox, events: list[Any]
) -> None:
    @app.task
    def stuck(ctx: Context) -> None:
        ctx.on_failure("refund", charge)
        raise GiveUp("no")

    @app.task(deadline="2h")
    def late(ctx: Context) -> None:
        ctx.on_failure("refund", str)
        ctx.sleep("nap", "1d")

    stuck.spawn()
    late.spawn()
    sandbox.advance(hours=2)
    assert [(summary(event)[0], event["tags"].get("dura.step.name")) for event in events] == [
        ("DeclinedError", "refund"),
        ("DeadlineExceeded", None),
    ]


@both_kinds
def test_tags_and_breadcrumbs_stay_in_their_run(
    app: Dura, sandbox: Sandbox, events: list[Any], kind: str
) -> None:
    def call(name: str) -> None:
        sentry_sdk.set_tag(name, "yes")
        sentry_sdk.add_breadcrumb(message=name, category="shop")
        raise GiveUp(name)

    @task_of(app, kind)
    async def job(ctx: AsyncContext, name: str) -> None:
        await ctx.step("call", call, name)

    sentry_sdk.set_tag("region", "eu")
    sentry_sdk.add_breadcrumb(message="start", category="shop")
    job.spawn("a")
    job.spawn("b")
    sandbox.drain()
    sentry_sdk.capture_message("outside")
    assert [[tag for tag in event["tags"] if "." not in tag] for event in events] == [
        ["region", "a"], ["region", "b"], ["region"],
    ]  # fmt: skip
    crumbs = [
        [each["message"] for each in event["breadcrumbs"]["values"] if each["category"] == "shop"]
        for event in events
    ]
    assert crumbs == [["a"], ["b"], ["start"]]
    assert len({event["contexts"]["trace"]["trace_id"] for event in events}) == 3


def test_worker_that_replaces_a_hanging_one_has_none_of_its_tags(app: Dura, events: list[Any]) -> None:
    released = threading.Event()

    @app.task(priority=1)
    def hanging(ctx: Context) -> None:
        ctx.step(Step("slow", attempts=1, timeout=0.05), released.wait, 60)

    hanging.options(meta={"tenant": "acme"}).spawn()
    app.task(attempts=1)(charge).spawn()
    with app.workers(1):
        try:
            wait_until(lambda: len(events) >= 2)
        finally:
            released.set()
    assert {summary(event)[0]: event["tags"].get("tenant") for event in events} == {
        "StepTimeout": "acme",
        "DeclinedError": None,
    }


@pytest.mark.parametrize(
    ("events", "has_arguments"), [({}, True), (NO_VARIABLES, False)], indirect=["events"]
)
def test_secrets_are_not_sent_and_arguments_only_as_local_variables(
    app: Dura, sandbox: Sandbox, events: list[Any], has_arguments: bool
) -> None:
    @app.task(attempts=1)
    def login(user: str, password: str) -> None:
        raise OSError(f"cannot open postgres://app:{password}@db/shop")

    login.options(meta={"api_key": SECRET}).spawn("love" + "lace", SECRET)
    sandbox.drain()
    [event] = events
    assert SECRET not in json.dumps(event)
    assert ("lovelace" in json.dumps(event)) == has_arguments


def test_tags_keep_to_the_length_and_the_one_line_that_sentry_allows(app, sandbox, events):
    @app.task(name="n" * 201, queue="q" * 201)
    def order(ctx: Context) -> None:
        ctx.step(Step("s" * 201, attempts=1), charge)

    order.options(meta={"long": "x" * 500, "fits": "y" * 200, "lines": "a\nb"}).spawn()
    sandbox.drain()
    [tags] = [event["tags"] for event in events]
    assert max(map(len, tags.values())) == 200
    assert (tags["long"], tags["fits"], tags["lines"]) == ("x" * 197 + "...", "y" * 200, "a b")


def test_other_errors_in_the_log_are_still_events(app: Dura, events: list[Any]) -> None:
    app.hook(SimpleNamespace(ended=lambda *_: charge()))
    app.task(name="job")(lambda: None).spawn().result()
    assert [summary(event)[0] for event in events] == ["DeclinedError"]


def test_tasks_run_if_sentry_is_not_set_up(sandbox: Sandbox, caplog: pytest.LogCaptureFixture) -> None:
    app = Dura("app.db")
    app.hook(Sentry())
    handle = app.task(attempts=1)(charge).spawn()
    sandbox.drain()
    assert (handle.status(), len(caplog.records)) == ("failed", 1)


@both_kinds
@pytest.mark.parametrize("undoes", [False, True])
def test_a_task_that_misses_its_deadline_in_a_paused_queue_sends_one_event(
    sandbox: Sandbox, app: Dura, events: list[Any], kind: str, undoes: bool
) -> None:
    @task_of(app, kind, deadline=60)
    async def order(ctx: AsyncContext) -> None:
        if undoes:
            ctx.on_failure("refund", int)
        await ctx.wait_for_event("never")

    handle = order.options(meta={"tenant": "acme"}).spawn()
    sandbox.drain()
    app.engine.pause_queue("default")
    sandbox.advance(60)
    assert len(events) == (not undoes)
    app.engine.resume_queue("default")
    sandbox.drain()
    [event] = events
    assert summary(event)[0] == "DeadlineExceeded"
    assert (event["tags"]["dura.task.id"], event["tags"]["tenant"]) == (handle.task_id, "acme")


@both_kinds
@pytest.mark.parametrize("in_step", [True, False])
def test_events_of_warnings_show_no_secret_of_a_first_failure(app, sandbox, events, kind, in_step):
    sentry_sdk.get_client().integrations["logging"] = LoggingIntegration(None, logging.WARNING)

    def charge(password):
        raise ConnectionError("away")

    @task_of(app, kind, attempts=2)
    async def order(ctx: AsyncContext):
        await ctx.step(Step("charge", attempts=2), charge, SECRET) if in_step else charge(SECRET)

    order.spawn()
    sandbox.advance(seconds=10)
    assert [event["level"] for event in events] == ["warning", "error"]
    assert SECRET not in json.dumps(events)


@pytest.mark.combining(2)
@both_kinds
@pytest.mark.parametrize("in_step", [True, False])
@pytest.mark.parametrize(("event_level", "max_attempts"), [(None, None), (logging.ERROR, None), (None, 2)])
def test_a_bug_is_one_event_without_secrets_when_the_task_asks(
    app, sandbox, events, kind, in_step, event_level, max_attempts
):
    sentry_sdk.get_client().integrations["logging"] = LoggingIntegration(None, event_level)
    ends = []
    app.hook(SimpleNamespace(ended=lambda ctx, info, error: ends.append(info.state)))

    def ship(password):
        raise ConnectionError("away")

    @task_of(app, kind, name="order", attempts=3, ask_before_undo=True)
    async def order(ctx: AsyncContext, password: str):
        ctx.on_failure("refund", str)
        await ctx.step(Step("ship", attempts=3), ship, password) if in_step else ship(password)

    task_id = app.engine.spawn_task(
        name="order", params={"password": SECRET}, max_attempts=max_attempts
    ).task_id
    sandbox.advance(hours=1)
    [event] = events
    assert summary(event) == ("ConnectionError", "away", "ship")
    assert (event["tags"]["dura.task.id"], ends) == (task_id, [])
    assert SECRET not in json.dumps(event)
    app.answer(task_id, "fail")
    sandbox.advance(hours=1)
    assert (events, ends) == ([event], ["failed"])


@pytest.mark.parametrize(("answer", "second"), [("again", "OSError"), ("fail", "DeclinedError")])
def test_a_further_failure_after_the_answer_is_another_event(app, sandbox, events, answer, second):
    @app.task(attempts=1, ask_before_undo=True)
    def order(ctx: Context):
        ctx.on_failure("refund", charge)
        raise OSError

    handle = order.spawn()
    sandbox.drain()
    app.answer(handle, answer)
    sandbox.advance(hours=1)
    assert [summary(event)[0] for event in events] == ["OSError", second]


@pytest.mark.parametrize("overrides", [False, True])
def test_a_subclass_hears_of_a_question_unless_it_overrides_ended(sandbox, events, overrides):
    app, ends = Dura("app.db"), []

    class Inheriting(Sentry):
        pass

    class Overriding(Sentry):
        @wraps(Sentry.ended)
        def ended(self, ctx, info, error):
            ends.append(info.state)
            super().ended(ctx, info, error)

    app.hook(Overriding() if overrides else Inheriting())

    @app.task(attempts=1, ask_before_undo=True)
    def order(ctx: Context):
        ctx.on_failure("refund", str)
        raise OSError

    handle = order.spawn()
    sandbox.drain()
    assert (len(events), ends) == (0 if overrides else 1, [])
    app.answer(handle, "fail")
    sandbox.drain()
    assert (len(events), ends) == (1, ["failed"] if overrides else [])


@pytest.mark.skipif(IS_VERSION_2, reason="version 2 has no such function")
def test_a_task_begins_its_trace_through_the_public_function(app, sandbox, monkeypatch):
    begun = []
    monkeypatch.setattr(sentry_sdk, "new_trace", lambda: begun.append(sentry_sdk.get_isolation_scope()))
    handle = app.task(name="job")(lambda: begun == [sentry_sdk.get_isolation_scope()]).spawn()
    sandbox.drain()
    assert handle.result() is True
