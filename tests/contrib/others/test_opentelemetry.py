"""Traces and metrics of tasks, as the real SDK records them."""

import asyncio
import json
import sys
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any

import pytest
from opentelemetry import baggage, context, propagate, trace
from opentelemetry.propagators.composite import CompositePropagator
from opentelemetry.sdk.metrics import MeterProvider
from opentelemetry.sdk.metrics.export import InMemoryMetricReader
from opentelemetry.sdk.trace import ReadableSpan, TracerProvider
from opentelemetry.sdk.trace.export import SimpleSpanProcessor
from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter
from opentelemetry.sdk.trace.sampling import ALWAYS_OFF, ParentBased, Sampler, TraceIdRatioBased
from opentelemetry.trace import SpanKind, StatusCode

from dura import AsyncContext, Context, Dura, GiveUp, RetryAfter, Step, StepFailed, TaskFailed, Transaction
from dura.contrib.opentelemetry import Tracing
from dura.testing import Sandbox
from support.processes import forked
from support.processes.sandboxes import sandbox_on
from support.scenarios.kinds import both_kinds, task_of
from support.stores.stores import Address

pytestmark = pytest.mark.sqlite


class Traces:
    """What the SDK has recorded of an application."""

    def __init__(self, app: Dura, sampler: Sampler | None = None, **options: bool) -> None:
        self._exporter, self.metrics = InMemorySpanExporter(), InMemoryMetricReader()
        provider = TracerProvider(sampler, shutdown_on_exit=False)
        provider.add_span_processor(SimpleSpanProcessor(self._exporter))
        self.span = provider.get_tracer("shop").start_as_current_span
        meters = MeterProvider([self.metrics], shutdown_on_exit=False)
        app.hook(Tracing(tracer_provider=provider, meter_provider=meters, **options))

    def named(self, beginning: str = "") -> list[ReadableSpan]:
        return [span for span in self._exporter.get_finished_spans() if span.name.startswith(beginning)]

    def paths(self) -> list[str]:
        """Of all spans, in the order of their ends; `send` and `process` with the task instead of the queue."""
        spans = {span.context.span_id: span for span in self.named()}

        def path(span: ReadableSpan) -> str:
            operation = span.attributes.get("messaging.operation.name")
            name = f"{operation} {span.attributes['dura.task.name']}" if operation else span.name
            return name if span.parent is None else f"{path(spans[span.parent.span_id])} > {name}"

        return [path(span) for span in spans.values()]

    def ids(self) -> set[int]:
        return {span.context.trace_id for span in self.named()}

    def errors(self) -> list[tuple[str, Any, int]]:
        """The name, the type and the number of exceptions of each span that has failed."""
        failed = [span for span in self.named() if span.status.status_code is StatusCode.ERROR]
        return [(span.name, span.attributes["error.type"], len(span.events)) for span in failed]


@pytest.fixture
def sandbox(caplog: pytest.LogCaptureFixture) -> Iterator[Sandbox]:
    with sandbox_on(None) as sandbox:
        yield sandbox
    # OpenTelemetry only logs its misuse, such as a context that is detached in the wrong place. Dura does so for hooks.
    messages = [(each.name, each.getMessage()) for each in caplog.get_records("call")]
    assert [text for name, text in messages if name.startswith("opentelemetry") or "hook" in text] == []


@pytest.fixture
def app(sandbox: Sandbox) -> Dura:
    return Dura("app.db")


@pytest.fixture
def traces(app: Dura) -> Traces:
    return Traces(app)


@contextmanager
def carrying(**entries: str) -> Iterator[None]:
    found = None
    for name, value in entries.items():
        found = baggage.set_baggage(name, value, found)
    token = context.attach(found)
    yield
    context.detach(token)


@both_kinds
def test_one_trace_holds_all_runs_and_children_and_nothing_that_is_replayed(
    app: Dura, sandbox: Sandbox, traces: Traces, kind: str
) -> None:
    @app.task
    def pack(item: int) -> None:
        pass

    @app.task
    def mail() -> None:
        pass

    def charge() -> None:
        with traces.span("POST"):
            pass

    def book(tx: Transaction) -> None:
        tx.spawn(mail)

    @task_of(app, kind)
    async def order(ctx: AsyncContext) -> None:
        await ctx.step("charge", charge)
        await ctx.spawn(mail)
        await ctx.sleep("cool down", "1h")
        await ctx.transaction("book", book)
        await ctx.map("pack", pack, [1, 2])

    with traces.span("request"):
        handle = order.spawn()
    sandbox.advance(hours=1)
    assert handle.status() == "completed"
    run = "request > send order > process order"
    assert sorted(traces.paths()) == sorted(
        [
            *("request", "request > send order", run, run, run),
            *(f"{run} > step charge", f"{run} > step charge > POST"),
            *(f"{run} > send mail", f"{run} > send mail > process mail"),
            *(f"{run} > step book", f"{run} > step book > send mail"),
            f"{run} > step book > send mail > process mail",
            *(f"{run} > send pack", *[f"{run} > send pack > process pack"] * 2),
        ]
    )
    assert (len(traces.ids()), traces.errors()) == (1, [])
    counts = [span.attributes.get("messaging.batch.message_count") for span in traces.named("send")]
    assert counts == [None, None, None, 2]


@both_kinds
def test_names_of_spans_hold_no_data(app: Dura, sandbox: Sandbox, traces: Traces, kind: str) -> None:
    class Mailer:
        def __call__(self, *_: object) -> None: ...

        def send(self, *_: object) -> None: ...

    def book(tx: Transaction) -> bool:
        return True

    @app.task
    def pack(who: str) -> None: ...

    @task_of(app, kind)
    async def job(ctx: AsyncContext, who: str) -> None:
        ctx.on_failure(f"undo {who}", Mailer().send, who)
        await ctx.step(f"object {who}", Mailer())
        await ctx.step(f"partial {who}", partial(Mailer().send, who))
        await ctx.step(f"lambda {who}", lambda: who)
        await ctx.transaction(f"transaction {who}", book)
        await ctx.sleep(f"sleep {who}", "1h")
        await ctx.map(f"map {who}", pack, [who])
        raise GiveUp("no")

    job.spawn("ada")
    sandbox.advance(hours=1)
    assert {span.attributes["dura.step.name"]: span.name for span in traces.named("step")} == {
        "object ada": "step Mailer",
        "partial ada": "step Mailer.send",
        "lambda ada": "step job.<lambda>",
        "transaction ada": "step book",
        "undo ada": "step Mailer.send",
    }
    assert not any("ada" in span.name for span in traces.named())


def test_spans_and_metrics_follow_the_conventions_and_hold_no_values(app: Dura, traces: Traces) -> None:
    @app.task(queue="mail")
    def greet(ctx: Context, who: str) -> str:
        return ctx.step("write", str.upper, who)

    handle = greet.options(meta={"tenant": "acme"}).spawn("lovelace")
    assert handle.result() == "LOVELACE"
    send, step, process = traces.named()
    assert [(span.name, span.kind) for span in (send, step, process)] == [
        ("send mail", SpanKind.PRODUCER),
        ("step str.upper", SpanKind.INTERNAL),
        ("process mail", SpanKind.CONSUMER),
    ]
    for span, operation in ((send, "send"), (process, "process")):
        assert {key: value for key, value in span.attributes.items() if key.startswith("messaging.")} == {
            "messaging.system": "dura",
            "messaging.operation.name": operation,
            "messaging.operation.type": operation,
            "messaging.destination.name": "mail",
            "messaging.message.id": handle.task_id,
        }
    assert [link.context.span_id for link in process.links] == [send.context.span_id]
    assert not any(
        "lovelace" in span.to_json().lower() or "acme" in span.to_json() for span in traces.named()
    )
    [scope] = traces.metrics.get_metrics_data().resource_metrics[0].scope_metrics
    points = {metric.name: metric.data.data_points[0] for metric in scope.metrics}
    assert {name: getattr(point, "value", None) or point.count for name, point in points.items()} == {
        "messaging.client.sent.messages": 1,
        "messaging.client.operation.duration": 1,
        "messaging.client.consumed.messages": 1,
        "messaging.process.duration": 1,
    }
    assert not any(handle.task_id in point.attributes.values() for point in points.values())


def test_spawn_in_a_transaction_continues_the_trace(app: Dura, sandbox: Sandbox, traces: Traces) -> None:
    mail = app.task(name="mail")(lambda: None)
    with traces.span("request"), app.transaction() as tx:
        tx.spawn(mail)
    sandbox.drain()
    assert traces.paths()[-1] == "request > send mail > process mail"


async def test_parallel_steps_of_an_async_task_are_siblings(
    app: Dura, sandbox: Sandbox, traces: Traces
) -> None:
    @app.task
    async def job(ctx: AsyncContext) -> None:
        together = asyncio.Barrier(2)

        async def fetch(name: str) -> None:
            await together.wait()
            with traces.span(f"GET {name}"):
                await together.wait()

        with traces.span("both"):
            await asyncio.gather(ctx.step("a", fetch, "a"), ctx.step("b", lambda: fetch("b")))

    with traces.span("request"):
        await job.aspawn()
    sandbox.drain()
    both = "request > send job > process job > both"
    assert sorted(path for path in traces.paths() if "GET" in path) == [
        f"{both} > step fetch > GET a",
        f"{both} > step job.<lambda> > GET b",
    ]


def test_steps_and_spawns_on_threads_of_the_function_belong_to_the_run(app: Dura, traces: Traces) -> None:
    mail = app.task(name="mail")(lambda: None)

    @app.task
    def job(ctx: Context) -> None:
        with ThreadPoolExecutor(1) as pool:
            pool.submit(ctx.step, "call", str).result()
            pool.submit(ctx.spawn, mail).result()

    job.spawn().result()
    assert "send job > process job > step str" in traces.paths()
    assert any(path.endswith("process mail") for path in traces.paths())
    assert len(traces.ids()) == 1


@both_kinds
def test_failure_is_on_the_span_of_each_attempt_and_hides_secrets(
    app: Dura, sandbox: Sandbox, traces: Traces, kind: str
) -> None:
    def call() -> None:
        raise ConnectionError("refused with password=" + "hunter" + "2")

    @task_of(app, kind)
    async def job(ctx: AsyncContext) -> None:
        await ctx.step(Step("call", attempts=2), call)

    job.spawn()
    sandbox.advance(hours=1)
    assert traces.errors() == [
        ("step call", "ConnectionError", 1),
        ("step call", "ConnectionError", 1),
        ("process default", "dura.errors.StepFailed", 0),
        ("fail default", "ConnectionError", 0),
    ]
    assert [span.attributes["dura.step.attempt"] for span in traces.named("step")] == [1, 2]
    assert "in call" in traces.named("step")[0].events[0].attributes["exception.stacktrace"]
    assert not any("hunter2" in span.to_json() for span in traces.named())
    assert len(traces.ids()) == 1


@both_kinds
def test_caught_failure_stays_on_its_step_and_a_pause_is_no_failure(
    app: Dura, sandbox: Sandbox, traces: Traces, kind: str
) -> None:
    errors = [RetryAfter(5), GiveUp("no")]

    def call() -> None:
        raise errors.pop(0)

    @task_of(app, kind)
    async def job(ctx: AsyncContext) -> None:
        with pytest.raises(StepFailed):
            await ctx.step("call", call)
        await ctx.ask("go", "Go on?", timeout="1m", default=True)

    handle = job.spawn()
    sandbox.advance(hours=1)
    assert handle.status() == "completed"
    assert traces.errors() == [("step call", "dura.errors.GiveUp", 1)]


@both_kinds
def test_undo_steps_are_in_the_trace_and_the_failure_is_not_repeated(
    app: Dura, sandbox: Sandbox, traces: Traces, kind: str
) -> None:
    @task_of(app, kind, attempts=1, ask_before_undo=False)
    async def job(ctx: AsyncContext) -> None:
        ctx.on_failure("refund", str)
        raise KeyError("sku")

    job.spawn()
    sandbox.drain()
    assert "send job > process job > step str" in traces.paths()
    assert traces.errors() == [("process default", "KeyError", 1), ("fail default", "KeyError", 0)]


def test_missed_deadline_is_shown(app: Dura, sandbox: Sandbox, traces: Traces) -> None:
    @app.task(deadline="1m")
    def job(ctx: Context) -> None:
        ctx.on_failure("refund", str)
        ctx.sleep("nap", "1h")

    job.spawn()
    sandbox.advance(hours=1)
    assert traces.errors() == [("fail default", "dura.errors.DeadlineExceeded", 0)]


def test_timeout_of_an_async_step_is_shown_and_a_lost_race_is_not(
    app: Dura, sandbox: Sandbox, traces: Traces
) -> None:
    @app.task
    async def job(ctx: AsyncContext) -> None:
        began = asyncio.Event()

        async def hang() -> None:
            began.set()
            await asyncio.Event().wait()

        loser = asyncio.create_task(ctx.step("loser", hang))
        await ctx.step("winner", began.wait)
        loser.cancel()
        with pytest.raises(StepFailed):
            await ctx.step(Step("slow", attempts=1, timeout=0.01), hang)

    job.spawn().result()
    assert traces.errors() == [("step hang", "dura.errors.StepTimeout", 1)]


def test_baggage_reaches_steps_and_children_unless_it_is_cleared(app: Dura, traces: Traces) -> None:
    read = app.task(name="read")(lambda: dict(baggage.get_all()))

    @app.task
    def job(ctx: Context) -> list[Any]:
        inherits = read.spawn()
        token = context.attach(baggage.clear())
        cleared = read.spawn()
        context.detach(token)
        return [ctx.step("plan", baggage.get_baggage, "plan"), *ctx.gather(inherits, cleared)]

    with carrying(plan="a,b c"):
        handle = job.spawn()
    assert handle.result() == ["a,b c", {"plan": "a,b c"}, {}]


def test_what_does_not_fit_into_the_metadata_is_left_out(app: Dura, traces: Traces) -> None:
    read = app.task(name="read")(lambda: sorted(baggage.get_all()))
    with carrying(a="x" * 1500, b="x" * 1500, c="x"):
        handles = [
            read.options(meta={f"k{each}": "v" for each in range(count)}).spawn() for count in (0, 31, 32)
        ]
    assert [handle.result() for handle in handles] == [["a", "c"], [], []]
    assert [span.parent is not None for span in traces.named("process")] == [True, True, False]


def test_only_the_configured_propagators_are_used(app: Dura, traces: Traces, request: Any) -> None:
    before = propagate.get_global_textmap()
    request.addfinalizer(lambda: propagate.set_global_textmap(before))
    propagate.set_global_textmap(CompositePropagator([]))
    with carrying(plan="gold"):
        assert app.task(name="job")(lambda: None).spawn().info().meta == {}


def test_workers_follow_the_decision_of_the_request(app: Dura, sandbox: Sandbox) -> None:
    traces = Traces(app, ParentBased(ALWAYS_OFF))

    @app.task
    def job(ctx: Context) -> None:
        ctx.step("call", str)

    for digit, flags in (("1", "00"), ("2", "01")):
        token = context.attach(propagate.extract({"traceparent": f"00-{digit * 32}-{digit * 16}-{flags}"}))
        job.spawn()
        context.detach(token)
    sandbox.drain()
    assert (traces.ids(), len(traces.named())) == ({int("2" * 32, 16)}, 3)


def test_each_task_of_a_schedule_has_one_trace_of_its_own(
    app: Dura, sandbox: Sandbox, traces: Traces
) -> None:
    mail = app.task(name="mail")(lambda: None)

    @app.task
    def report(ctx: Context) -> None:
        ctx.sleep("nap", "1m")
        mail.spawn()

    with traces.span("start"):
        app.schedule("hourly", "1h", report)
        sandbox.add(app)
        sandbox.advance(hours=2, minutes=1)
    by_trace = [
        sorted(
            path
            for path, span in zip(traces.paths(), traces.named(), strict=True)
            if span.context.trace_id == each
        )
        for each in traces.ids()
    ]
    runs = ["process report"] * 2 + [
        "process report > send mail",
        "process report > send mail > process mail",
    ]
    assert sorted(by_trace) == [runs, runs, ["start"]]


def test_tasks_without_a_trace_are_sampled_as_a_whole(app: Dura, sandbox: Sandbox) -> None:
    @app.task
    def job(ctx: Context) -> None:
        ctx.sleep("nap", 1)

    for _ in range(40):
        job.spawn()
    traces = Traces(app, ParentBased(TraceIdRatioBased(0.5)))
    sandbox.advance(1)
    assert 0 < len(traces.ids()) < 40  # By chance, it fails once in 500,000 million times.
    assert len(traces.named()) == 2 * len(traces.ids())


@both_kinds
def test_without_an_sdk_tasks_run_and_pass_a_trace_on(app: Dura, sandbox: Sandbox, kind: str) -> None:
    app.hook(Tracing())

    def trace_id() -> str:
        return trace.format_trace_id(trace.get_current_span().get_span_context().trace_id)

    @task_of(app, kind)
    async def job(ctx: AsyncContext, fails: bool) -> str:
        if fails:
            raise GiveUp("no")
        return await ctx.step("read", trace_id)

    plain, failing = job.spawn(False), job.spawn(True)
    token = context.attach(propagate.extract({"traceparent": f"00-{'a' * 32}-{'b' * 16}-01"}))
    traced = job.spawn(False)
    context.detach(token)
    assert (plain.result(), plain.info().meta, traced.result()) == ("0" * 32, {}, "a" * 32)
    assert failing.info().runs[-1].error_message == "no"


@pytest.mark.crash
@pytest.mark.session
def test_trace_goes_on_after_a_kill(tmp_path: Path, path: Address) -> None:
    command = [sys.executable, str(Path(__file__).with_name("traced.py")), str(tmp_path), str(path)]
    assert [forked.run(command, check=False, timeout=100).returncode for _ in range(2)] == [-9, 0]
    spans = [json.loads(line) for line in (tmp_path / "spans").read_text().splitlines()]
    first = [span for span in spans if span["context"]["trace_id"] == spans[0]["context"]["trace_id"]]
    # The second request has found the task by its key.
    assert [span["name"] for span in spans if span not in first] == ["send default", "request"]
    steps = sorted(span["attributes"]["dura.step.name"] for span in first if span["name"].startswith("step"))
    assert steps == ["charge", "label", "pack"]
    assert {span["status"]["status_code"] for span in spans} == {"UNSET"}


@pytest.mark.parametrize(("options", "name"), [({}, "step charge"), ({"use_step_names": True}, "step pay 7")])
def test_a_span_has_the_name_of_its_step_only_on_request(app: Dura, sandbox: Sandbox, options, name) -> None:
    traces = Traces(app, **options)

    def charge() -> None:
        pass

    @app.task
    def order(ctx: Context) -> None:
        ctx.step("pay 7", charge)

    @app.task
    async def async_order(ctx: AsyncContext) -> None:
        await ctx.step("pay 7", charge)

    order.spawn().result()
    async_order.spawn().result()
    assert [span.name for span in traces.named("step")] == [name, name]


def test_frozen_exception_is_on_its_span(app: Dura, traces: Traces) -> None:
    @dataclass(frozen=True)
    class FrozenError(Exception):
        code: int

    @app.task(attempts=1)
    def charge() -> None:
        raise FrozenError(51)

    with pytest.raises(TaskFailed, match="FrozenError"):
        charge.spawn().result()
    assert traces.named("process")[0].attributes["error.type"].endswith(".FrozenError")
