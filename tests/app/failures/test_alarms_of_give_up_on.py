"""An exception in `give_up_on` is no more of an alarm than a `GiveUp`. Other final failures stay warnings."""

import pytest

from dura import Context, Step
from dura.monitor.problems.collect import problems, with_verdict
from dura.records import Want
from support.stores.pools import seen


class DeclinedError(Exception):
    pass


def fail(case: str) -> None:
    raise {
        "declined": DeclinedError(),
        "all declined": ExceptionGroup("cards", [DeclinedError(), DeclinedError()]),
        "bug": KeyError("price"),
        "declined beside a bug": ExceptionGroup("cards", [DeclinedError(), KeyError("price")]),
    }[case]


def severities(app):
    snapshot = seen(app.engine, with_verdict(Want()))
    return {each.severity for each in problems(snapshot, snapshot.taken_at) if each.kind == "failed"}


SEVERITIES = {"declined": "notice", "all declined": "notice", "bug": "warning"}
CASES = [(where, *each) for where in ("job", "step", "child", "map") for each in SEVERITIES.items()]


@pytest.mark.parametrize(
    ("where", "case", "severity"), [*CASES, ("step", "declined beside a bug", "warning")]
)
def test_only_the_named_error_is_a_notice(app, sandbox, where, case, severity):
    job = app.task(attempts=1, give_up_on=DeclinedError)(fail)

    @app.task
    def order(ctx: Context) -> None:
        if where == "step":
            ctx.step(Step("charge", attempts=1, give_up_on=DeclinedError), fail, case)
        elif where == "map":
            ctx.map("charges", job, [case])
        else:
            job.spawn(case).result()

    job.spawn(case) if where == "job" else order.spawn()
    sandbox.drain()
    assert severities(app) == {severity}


@pytest.mark.parametrize("deadline", [None, 5])
def test_a_timeout_and_a_deadline_stay_warnings(app, sandbox, deadline):
    @app.task(attempts=1, deadline=deadline, give_up_on=DeclinedError)
    def order(ctx: Context) -> None:
        ctx.wait_for_event("paid", timeout=10)

    order.spawn()
    sandbox.advance(seconds=20)
    assert severities(app) == {"warning"}
