"""A bug above an undo step that no run has registered does not lose that step. Other tasks end despite their bugs."""

import json
import re
import sys
import textwrap
import time
from contextlib import suppress

import pytest

from dura import AsyncContext, Context, Dura, process_task
from dura.monitor import Monitor
from dura.presentation.problems.verdict import problems, with_verdict
from dura.records import Want
from support.claims import claim
from support.kinds import both_kinds

BILLING = """
def protect(ctx, record):
    ctx.on_failure("refund", record, "refund")

class Till:
    def secure(self, ctx, record):
        self.register(ctx, record)

    def register(self, ctx, record):
        protect(ctx, record)

class Wrapper:
    def __init__(self, ctx):
        self.ctx = ctx

    def __getattr__(self, name):
        return getattr(self.ctx, name)

    def secure(self, record):
        self.on_failure("refund", record, "refund")

def check(rates):
    return rates["tax"]
"""

CHARGE = 'await ctx.step("charge", record, "charge")'
REFUND = 'ctx.on_failure("refund", record, "refund")'
PACK = 'await ctx.step("pack", record, "pack")'
BUG = "<loger|str>(1)"
"""In these texts, `<a|b>` is `a` in the broken code and `b` in the corrected code."""

OWING = {
    "above": f"{CHARGE}\n{BUG}\n{REFUND}",
    "in an argument": f'{CHARGE}\nctx.on_failure(\n"refund",\n<recrod|record>, str("refund"))',
    "in the call's name": f'{CHARGE}\nctx.<on_falure|on_failure>("refund", record, "refund")',
    "in the context's name": f'{CHARGE}\n<cxt|ctx>.on_failure("refund", record, "refund")',
    "around the step": f"<int|str>({CHARGE})\n{REFUND}",
    "in a library": f"{CHARGE}\njson.loads('<|1>')\ntime.sleep(0)\n{REFUND}",
    "in a helper": f"import billing\n{CHARGE}\nbilling.check(dict(<vat|tax>=1))\n{REFUND}",
    "above a branch": f"{CHARGE}\n{BUG}\nif not record:\n    {PACK}\n{REFUND}",
    "above another module": f"import billing\n{CHARGE}\n{BUG}\nbilling.protect(ctx, record)",
    "in a helper's name": f"import billing\n{CHARGE}\nbilling.<protetc|protect>(ctx, record)",
    "above a method": f"import billing\n{CHARGE}\n{BUG}\nbilling.Till().secure(ctx, record)",
    "above a wrapper": f"import billing\n{CHARGE}\n{BUG}\nbilling.Wrapper(ctx).secure(record)",
    "in a nested function": f"async def pay():\n    {CHARGE}\n    {BUG}\n    {REFUND}\nawait pay()",
    "in an import": f"{CHARGE}\nimport <jsno|json>\n{REFUND}",
    "in the helper's module": f"{CHARGE}\nfrom <broken_|>billing import protect\nprotect(ctx, record)",
    "wrapped": f"try:\n    {CHARGE}\n    {BUG}\n    {REFUND}\nexcept NameError as e:\n    raise OSError from e",
    "above on_exit": f'{CHARGE}\n{BUG}\nasync with ctx.on_exit("refund", record, "refund"):\n    {PACK}',
}

NOT_OWING = {
    "no undo step": (f"{CHARGE}\n{BUG}", ["charge"]),
    "another on_exit": (f"job = object()\n{BUG}\njob.on_exit()", []),
    "above the charge": (f"{PACK}\n{BUG}\n{CHARGE}\n{REFUND}", ["pack"]),
    "in the charge": (f'await ctx.step("charge", recrod)\n{REFUND}', []),
    "above a helper's charge": (f"async def pay():\n    {CHARGE}\n{BUG}\nawait pay()\n{REFUND}", []),
    "in another branch": (f"if record:\n    {BUG}\nelse:\n    {REFUND}", []),
    "below": (f'{CHARGE}\n{REFUND}\n{BUG}\n{PACK}\nctx.on_failure("unpack", print)', ["charge", "refund"]),
    "in a loop": (f"for _ in 'ab':\n    {CHARGE}\n    {REFUND}\n    {BUG}", ["charge", "refund"]),
    "finally": (f"try:\n    {CHARGE}\n    {BUG}\nfinally:\n    {REFUND}", ["charge", "refund"]),
}


class Shop:
    """An application with one order, whose code a deploy replaces."""

    def __init__(self, kind, done, text, **options):
        self.app, self._kind, self._text = Dura("app.db", attempts=2), kind, text
        self._names = {"__name__": "shop", "record": done.append, "json": json, "time": time}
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


@pytest.fixture
def billing(tmp_path, monkeypatch):
    (tmp_path / "billing.py").write_text(BILLING)
    (tmp_path / "broken_billing.py").write_text(f"import jsno\n{BILLING}")
    monkeypatch.syspath_prepend(tmp_path)
    yield
    sys.modules.pop("billing", None)


def assert_a_requeue_refunds(sandbox, shop, done, end):
    sandbox.advance(hours=1)
    assert (shop.order.status(), "refund" in done) == ("failed", False)
    assert shop.failure()["type"] == "UndoFailed"
    before = done.copy()
    shop.correct()
    shop.app.engine.requeue_task(shop.order.task_id)
    sandbox.drain()
    assert (shop.order.status(), done) == (end, [*before, "refund"])


@pytest.mark.sampled(every=4)
@both_kinds
@pytest.mark.parametrize("bug", OWING)
def test_a_cancelled_order_is_refunded_once_its_bug_is_fixed(sandbox, billing, done, kind, bug):
    shop = Shop(kind, done, OWING[bug])
    sandbox.drain()
    shop.order.cancel()
    assert_a_requeue_refunds(sandbox, shop, done, "cancelled")


@pytest.mark.sampled(every=4)
@both_kinds
@pytest.mark.parametrize("bug", NOT_OWING)
def test_a_bug_that_hides_no_undo_step_does_not_hold_up_a_cancellation(sandbox, caplog, done, kind, bug):
    text, effects = NOT_OWING[bug]
    shop = Shop(kind, done, text)
    sandbox.drain()
    shop.order.cancel()
    sandbox.drain()
    assert (shop.order.status(), done) == ("cancelled", effects)
    assert "may have missed an undo step" in caplog.text


@both_kinds
def test_the_status_names_an_order_whose_undo_step_no_search_finds(sandbox, billing, done, kind):
    shop = Shop(kind, done, f"{CHARGE}\n{BUG}\nvars(__import__('billing'))['protect'](ctx, record)")
    sandbox.drain()
    shop.order.cancel()
    sandbox.drain()
    assert (shop.order.status(), done) == ("cancelled", ["charge"])
    engine = shop.app.engine
    with Monitor(engine.database.address, clock=engine.now) as monitor:
        found = problems(monitor.snapshot(with_verdict(Want())), engine.now())
    [problem] = [each for each in found if "may have missed an undo step" in each.sentence]
    assert shop.order.task_id in repr(problem)


@both_kinds
def test_the_status_does_not_claim_that_a_hidden_undo_step_has_run(sandbox, billing, done, kind):
    text = f"ctx.on_failure('release', int)\n{CHARGE}\n{BUG}\nvars(__import__('billing'))['protect'](ctx, record)"
    shop = Shop(kind, done, text, attempts=100, deadline="3s")
    sandbox.advance(minutes=1)
    assert (shop.order.status(), done) == ("failed", ["charge"])
    engine = shop.app.engine
    with Monitor(engine.database.address, clock=engine.now) as monitor:
        found = problems(monitor.snapshot(with_verdict(Want())), engine.now())
    [advice] = [each.advice for each in found if "a requeue would repeat" in each.advice]
    assert advice.startswith("a bug may have kept an undo step from being registered, so check")


@both_kinds
def test_a_missed_deadline_does_not_lose_the_refund(sandbox, done, kind):
    shop = Shop(kind, done, OWING["above"], attempts=100, deadline="3s")
    assert_a_requeue_refunds(sandbox, shop, done, "failed")


@both_kinds
def test_a_second_undo_step_is_not_lost_when_the_attempts_are_used_up(sandbox, done, kind):
    shop = Shop(
        kind,
        done,
        f'{PACK}\nctx.on_failure("unpack", record, "unpack")\n{OWING["above"]}',
        ask_before_undo=False,
    )
    assert_a_requeue_refunds(sandbox, shop, done, "failed")
    assert done == ["pack", "charge", "unpack", "refund"]


def test_a_task_that_does_not_ask_names_the_undo_step_and_resumes_after_a_requeue(sandbox, done):
    shop = Shop("ordinary", done, OWING["above"])
    sandbox.advance(hours=1)
    assert shop.failure()["type"] == "NameError"
    assert "failed before it reached the on_failure in order(), line 4" in str(shop.failure())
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
    sandbox.drain()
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

    # No search of the code finds a function in a dict.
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
    assert (handle.status(), interrupts, done) == ("failed", [], [])
    parts["protect"] = protect
    engine.requeue_task(handle.task_id)
    work()
    assert (handle.status(), done) == ("cancelled", ["refund"])
