"""A bug above an undo step that no run has registered does not lose that step in silence."""

import re
import textwrap
from contextlib import suppress

import pytest

from dura import AsyncContext, Context, Dura, process_task
from dura.cli import main
from dura.monitor import Monitor
from dura.monitor.problems.collect import problems, with_verdict
from dura.records import Want
from support.scenarios.kinds import both_kinds
from support.stores.claims import claim

CHARGE = 'await ctx.step("charge", record, "charge")'
REFUND = 'ctx.on_failure("refund", record, "refund")'
PACK = 'await ctx.step("pack", record, "pack")'
BUG = "<loger|str>(1)"
"""In these texts, `<a|b>` is `a` in the broken code and `b` in the corrected code."""

OWING = {
    "above": f"{CHARGE}\n{BUG}\n{REFUND}",
    "in an argument": f'{CHARGE}\nctx.on_failure(\n"refund",\n<recrod|record>, str("refund"))',
    "around the step": f"<int|str>({CHARGE})\n{REFUND}",
    "above on_exit": f'{CHARGE}\n{BUG}\nasync with ctx.on_exit("refund", record, "refund"):\n    {PACK}',
}

NOT_OWING = {
    "no undo step": (f"{CHARGE}\n{BUG}", ["charge"]),
    "below": (f'{CHARGE}\n{REFUND}\n{BUG}\n{PACK}\nctx.on_failure("unpack", print)', ["charge", "refund"]),
    "in a loop": (f"for _ in 'ab':\n    {CHARGE}\n    {REFUND}\n    {BUG}", ["charge", "refund"]),
    "finally": (f"try:\n    {CHARGE}\n    {BUG}\nfinally:\n    {REFUND}", ["charge", "refund"]),
}


class Shop:
    """An application with one order, whose code a deploy replaces."""

    def __init__(self, kind, done, text, **options):
        self.app, self._kind, self._text = Dura("app.db", attempts=2), kind, text
        self._names = {"__name__": "shop", "record": done.append}
        self._names["Context"] = AsyncContext if kind == "async" else Context
        self._function = self._compile(r"\1")
        self.order = self.app.task(**options)(self._function).spawn()

    def correct(self):
        self._function.__code__ = self._compile(r"\2").__code__

    def failure(self):
        return self.order.info().failure_reason

    def _compile(self, choice):
        body = re.sub(r"<(\w*)\|(\w*)>", choice, self._text) + '\nawait ctx.step("ship", record, "ship")'
        source = f"async def order(ctx: Context):\n{textwrap.indent(body, '    ')}"
        source = source if self._kind == "async" else re.sub("async |await ", "", source)
        exec(compile(source, "shop.py", "exec"), self._names)
        return self._names["order"]


def reports(shop):
    engine = shop.app.engine
    with Monitor(engine.database.address, clock=engine.now) as monitor:
        found = problems(monitor.snapshot(with_verdict(Want())), engine.now())
    return [each for each in found if "may have missed an undo step" in each.sentence]


@both_kinds
@pytest.mark.parametrize("bug", OWING)
def test_a_cancelled_order_is_refunded_if_its_bug_is_fixed_in_time(sandbox, done, kind, bug):
    shop = Shop(kind, done, OWING[bug])
    sandbox.drain()
    shop.correct()
    shop.order.cancel()
    sandbox.drain()
    assert (shop.order.status(), done, reports(shop)) == ("cancelled", ["charge", "refund"], [])


@both_kinds
@pytest.mark.parametrize("bug", OWING)
def test_the_status_names_an_order_that_was_cancelled_at_its_bug(sandbox, done, kind, bug):
    shop = Shop(kind, done, OWING[bug])
    sandbox.drain()
    shop.order.cancel()
    sandbox.drain()
    assert (shop.order.status(), done) == ("cancelled", ["charge"])
    sandbox.advance(days=3)  # Nobody looks over the weekend.
    [problem] = reports(shop)
    assert shop.order.task_id in repr(problem)
    shop.correct()
    shop.app.engine.requeue_task(shop.order.task_id)
    sandbox.drain()
    assert (shop.order.status(), done.count("charge"), done[-1]) == ("completed", 1, "ship")


@both_kinds
@pytest.mark.parametrize("bug", NOT_OWING)
def test_a_bug_that_hides_no_undo_step_does_not_hold_up_a_cancellation(sandbox, done, kind, bug):
    text, effects = NOT_OWING[bug]
    shop = Shop(kind, done, text)
    sandbox.drain()
    shop.order.cancel()
    sandbox.drain()
    assert (shop.order.status(), done) == ("cancelled", effects)


@both_kinds
def test_the_status_does_not_claim_that_a_hidden_undo_step_has_run(sandbox, done, kind):
    shop = Shop(kind, done, f"ctx.on_failure('release', int)\n{OWING['above']}", attempts=100, deadline="3s")
    sandbox.advance(minutes=1)
    assert (shop.order.status(), done) == ("failed", ["charge"])
    engine = shop.app.engine
    with Monitor(engine.database.address, clock=engine.now) as monitor:
        found = problems(monitor.snapshot(with_verdict(Want())), engine.now())
    [advice] = [each.advice for each in found if "a requeue would repeat" in each.advice]
    assert advice.startswith("a bug may have kept an undo step from being registered, so check")


@both_kinds
def test_a_missed_deadline_does_not_lose_the_refund_of_corrected_code(sandbox, done, kind):
    shop = Shop(kind, done, OWING["above"], attempts=100, deadline="3s")
    sandbox.drain()
    shop.app.engine.pause_queue("default")
    shop.correct()
    sandbox.advance(minutes=1)
    shop.app.engine.resume_queue("default")
    sandbox.drain()
    assert (shop.order.status(), done) == ("failed", ["charge", "refund"])


@both_kinds
@pytest.mark.parametrize(
    ("text", "is_reported"), [(OWING["above"], True), (f"{CHARGE}\n{REFUND}\n{BUG}", False)]
)
def test_a_bug_right_after_a_step_is_reported_when_the_task_is_undone(sandbox, done, kind, text, is_reported):
    shop = Shop(kind, done, f'ctx.on_failure("unpack", record, "unpack")\n{text}', ask_before_undo=False)
    sandbox.advance(hours=1)
    assert (shop.failure()["type"], done[-1], bool(reports(shop))) == ("NameError", "unpack", is_reported)


def test_a_task_without_undo_steps_so_far_fails_and_resumes_after_a_requeue(sandbox, done):
    shop = Shop("ordinary", done, OWING["above"])
    sandbox.advance(hours=1)
    assert shop.failure()["type"] == "NameError"
    shop.correct()
    shop.app.engine.requeue_task(shop.order.task_id)
    sandbox.drain()
    assert done == ["charge", "ship"]


def test_a_task_that_refuses_a_payment_with_raise_fails_with_its_own_error(sandbox, done):
    first = 'ctx.on_failure("unpack", record, "unpack")'
    shop = Shop(
        "ordinary", done, f"{first}\nif not {CHARGE}:\n    raise ValueError\n{REFUND}", ask_before_undo=False
    )
    sandbox.advance(hours=1)
    assert (shop.failure()["type"], done) == ("ValueError", ["charge", "unpack"])


def test_a_child_that_is_cancelled_with_its_parent_is_refunded_if_the_fix_comes_in_time(sandbox, done):
    app, rates = Dura("app.db"), {}

    @app.task
    def pay(ctx: Context) -> None:
        ctx.step("charge", done.append, "charge")
        ctx.on_failure("refund", done.append, rates["refund"])

    @app.task
    def order(ctx: Context) -> None:
        pay.spawn().result()

    handle = order.spawn()
    sandbox.drain()
    handle.cancel()
    rates["refund"] = "refund"
    sandbox.advance(hours=1)
    assert (handle.status(), done) == ("cancelled", ["charge", "refund"])


def test_an_interrupted_undo_step_stays_owed_although_no_earlier_run_has_recorded_it(engine, clock, done):
    app, interrupts = Dura(engine.db_path, attempts=1), [KeyboardInterrupt()]
    app.use(engine)

    def refund():
        if interrupts:
            raise interrupts.pop()
        done.append("refund")

    parts = {"protect": lambda ctx: ctx.on_failure("refund", refund)}

    @app.task
    def order(ctx: Context) -> None:
        parts["protect"](ctx)
        ctx.step("charge", print)

    def work():
        clock.advance(600)
        with suppress(KeyboardInterrupt):
            process_task(engine, handlers=app.handlers(), task=claim(engine))

    handle = order.spawn()
    claim(engine)  # This worker is lost.
    handle.cancel()
    work()
    protect = parts.pop("protect")
    work()
    assert (handle.status(), interrupts, done) == ("sleeping", [], [])
    parts["protect"] = protect
    engine.requeue_task(handle.task_id)
    work()
    assert (handle.status(), done) == ("cancelled", ["refund"])


@both_kinds
def test_a_cancellation_during_the_bug_is_a_warning_until_it_is_acknowledged(sandbox, done, kind):
    shop = Shop(kind, done, OWING["in an argument"])
    sandbox.drain()
    shop.order.cancel()
    sandbox.advance(hours=1)
    assert [each.severity for each in reports(shop)] == ["warning"]
    assert main(["acknowledge", str(shop.app.engine.database.address), shop.order.task_id]) == 0
    assert reports(shop) == []
