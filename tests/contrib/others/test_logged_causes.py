"""A replay can log the parts of an exception that are not stored through structlog and loguru, but cannot decide by them."""

import io
import logging

import httpx
import loguru
import pytest
import structlog

from dura import AsyncContext, Context, Dura, Step, StepFailed
from dura.testing import Sandbox

BODY = "the card was declined by its issuer"

RENDERERS = {
    "console": structlog.dev.ConsoleRenderer(colors=False),
    "json": structlog.processors.JSONRenderer(),
    "logfmt": structlog.processors.LogfmtRenderer(),
}


def charge() -> None:
    request = httpx.Request("POST", "https://bank.invalid")  # It is never sent.
    httpx.Response(402, text=BODY, request=request).raise_for_status()


@pytest.fixture
def state_after(tmp_path):
    """Runs an order that passes a failed step's response to a function, and is replayed later."""

    def run(handle, *, is_async=False):
        app = Dura(tmp_path / "shop.db")

        @app.task(attempts=1)
        def ordinary(ctx: Context) -> None:
            try:
                ctx.step(Step("charge", attempts=1), charge)
            except StepFailed as failure:
                handle(failure.__cause__.response)
            ctx.sleep("cool down", 60)

        @app.task(attempts=1)
        async def awaiting(ctx: AsyncContext) -> None:
            try:
                await ctx.step(Step("charge", attempts=1), charge)
            except StepFailed as failure:
                await handle(failure.__cause__.response)
            await ctx.sleep("cool down", 60)

        with Sandbox() as sandbox:
            order = (awaiting if is_async else ordinary).spawn()
            sandbox.advance(minutes=2)
            return order.status()

    return run


@pytest.mark.parametrize("is_async", [False, True])
@pytest.mark.parametrize("renderer", RENDERERS)
def test_structlog_prints_a_marker_for_arguments_and_keywords(state_after, renderer, is_async):
    out = io.StringIO()
    log = structlog.wrap_logger(structlog.PrintLogger(out), [RENDERERS[renderer]])

    def handle(response):
        bound = log.bind(start=response.text[:10])
        return (bound.awarning if is_async else bound.warning)(
            "refused: %s", response.text, body=response.text
        )

    assert state_after(handle, is_async=is_async) == "completed"
    first, *_, last = out.getvalue().splitlines()
    assert (first.count(BODY), last.count("<not stored>")) == (2, 3)


def test_structlog_may_format_arguments_for_the_standard_library(state_after, caplog):
    processors = [structlog.stdlib.PositionalArgumentsFormatter(), RENDERERS["json"]]
    log = structlog.wrap_logger(logging.getLogger("shop"), processors, structlog.stdlib.BoundLogger)
    assert state_after(lambda response: log.warning("refused: %s", response.text)) == "completed"
    assert BODY in caplog.text


@pytest.mark.parametrize("options", [{}, {"serialize": True}, {"enqueue": True}], ids=str)
def test_loguru_prints_a_marker_for_arguments_and_keywords(state_after, options):
    log, lines = loguru.logger, []
    sink = log.add(lines.append, catch=False, **options)
    try:
        state = state_after(lambda response: log.exception("{}, {body!r}", response.text, body=response.text))
    finally:
        log.remove(sink)
    assert state == "completed"
    assert BODY in lines[0]
    assert "<not stored>, <not stored>" in lines[-1]


@pytest.mark.parametrize(
    "use", [lambda text: text.split(), lambda text: text + "!"], ids=["method", "operator"]
)
def test_a_processor_that_needs_the_text_stops_the_task_and_does_not_fail_it(state_after, use):
    log = structlog.wrap_logger(structlog.ReturnLogger(), [lambda _, __, event: str(use(event["body"]))])
    assert state_after(lambda response: log.warning("refused", body=response.text)) == "sleeping"


@pytest.mark.parametrize(
    "decorator",
    [loguru.logger.catch(reraise=True), loguru.logger.catch, structlog.contextvars.bound_contextvars(shop=1)],
    ids=["catch and raise", "catch", "bound_contextvars"],
)
def test_code_below_a_decorator_of_these_libraries_gets_no_marker(state_after, decorator):
    seen = []
    assert state_after(decorator(lambda response: seen.append("declined" in response.text))) == "sleeping"
    assert seen == [True]
