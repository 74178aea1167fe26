"""What the question, the failure reason, the log and the monitor say about a task that cannot go on."""

import json
from contextlib import suppress
from contextvars import Context as Variables

import pytest

from dura import Context, GiveUp, Monitor, RetryStrategy, Step, StepFailed, StoreError
from dura.records import Want
from dura.store.queries import engine_queries

SHIP = Step("ship", irreversible=True, attempts=1)


def throw(error):
    raise error


def last_failure(caplog):
    return [record for record in caplog.records if "failed permanently" in record.getMessage()][-1]


def page(app, handle):
    with Monitor(app.engine.db_path, clock=app.engine.now) as monitor:
        return monitor.snapshot(Want(task_id=handle.task_id)).task


@pytest.mark.parametrize("handlers", [(), ("tell", "log")])
def test_the_question_names_the_error_and_what_was_done_about_it(app, sandbox, handlers):
    @app.task(ask_before_undo=True)
    def order(ctx: Context) -> None:
        ctx.on_failure("refund", str)
        try:
            ctx.step(Step("pack", attempts=1), throw, OSError("no box"))
        except StepFailed:
            for name in handlers:
                ctx.step(name, str)
            raise

    order.spawn()
    sandbox.drain()
    [asked] = app.engine.open_questions()
    error, choice = asked.question.splitlines()
    assert error.startswith("Resume or undo? The task has failed in step 'pack': ")
    assert error.endswith("no box")
    called = "No undo step has run, but the task has called 'tell', 'log' after a failure."
    assert choice.startswith(called if handlers else "Nothing was undone.")
    assert asked.details is None


@pytest.mark.parametrize(("count", "rest"), [(5, ""), (7, " and 2 more")])
def test_the_question_names_five_irreversible_steps(app, sandbox, count, rest):
    names = [f"ship {number}" for number in range(count)]

    @app.task(ask_before_undo=True, attempts=1)
    def order(ctx: Context) -> None:
        for name in names:
            ctx.step(Step(name, irreversible=True), str)
        ctx.on_failure("recall", str)
        raise OSError("no box")

    order.spawn()
    sandbox.drain()
    [asked] = app.engine.open_questions()
    assert asked.question.startswith("Resume or undo? The task has failed: OSError: no box\n")
    assert asked.question.endswith(f"irreversible {' and '.join(map(repr, names[:5]))}{rest} never run.")
    assert asked.details == {"irreversible": names[:5]}


@pytest.mark.parametrize("has_warning", [False, True])
def test_a_doubt_is_logged_and_begins_the_message_once(app, sandbox, caplog, has_warning):
    warning = "the irreversible step 'ship' may have had its effect; "

    @app.task(name="order")
    def order(ctx: Context) -> None:
        ctx.on_failure("refund", str)
        try:
            ctx.step(SHIP, throw, OSError())
        except StepFailed:
            raise GiveUp(warning * has_warning + "no reply") from None

    handle = order.spawn()
    sandbox.drain()
    asks = "has stopped, and waits for your answer (`dura answer`) on whether step 'ship' took effect"
    assert f"order: task {handle.task_id} {asks}" in caplog.messages
    app.answer(handle, "fail")
    sandbox.drain()
    assert handle.info().failure_reason["message"] == f"{warning}no reply"


def test_the_page_names_the_point_of_no_return_and_the_undo_steps_on_both_sides(app, sandbox):
    @app.task
    def order(ctx: Context) -> None:
        ctx.on_failure("refund", str)
        ctx.step(Step("engrave", irreversible=True), str)
        ctx.on_failure("release", str)
        ctx.step(SHIP, str)
        ctx.on_failure("recall", str)
        raise GiveUp("no")

    handle = order.spawn()
    sandbox.drain()
    shown = page(app, handle)
    [found] = shown.discrepancies
    assert (found.kind, found.step_name) == ("irreversible", "ship")
    assert (json.loads(found.unused), shown.undo_steps) == (["refund", "release"], ("recall",))
    advice = handle.info().failure_reason["advice"]
    assert advice == "'ship' is irreversible, so the task did not run these undo steps: 'refund', 'release'."


@pytest.mark.parametrize("is_cancelled", [False, True])
def test_failed_undo_steps_do_not_hide_why_the_task_was_undone(app, sandbox, caplog, is_cancelled):
    @app.task
    def order(ctx: Context) -> None:
        ctx.on_failure("release", throw, GiveUp("no stock"))
        ctx.on_failure("refund", throw, GiveUp("no card"))
        ctx.wait_for_event("go on")
        raise GiveUp("no box")

    handle = order.spawn()
    sandbox.drain()
    handle.cancel() if is_cancelled else app.emit("go on")
    sandbox.drain()
    reason = handle.info().failure_reason
    assert (reason["type"], reason["step"], reason["origin"]) == ("UndoFailed", "refund", "undoing")
    assert (reason["cause"] and reason["cause"]["message"]) == (None if is_cancelled else "no box")
    assert "no card; step 'release'" in reason["message"]
    assert reason["message"].endswith("Requeue the task to retry its undo steps.")
    assert (
        last_failure(caplog).getMessage()
        == f"{order.name}: task {handle.task_id} failed permanently: {reason['message']}"
    )
    assert last_failure(caplog).exc_info[1].step == "refund"


@pytest.mark.parametrize("error", [None, OSError, GiveUp])
def test_a_replay_that_ends_before_an_undo_step_says_what_it_has_raised(app, sandbox, error):
    is_deployed = False

    @app.task(ask_before_undo=False)
    def order(ctx: Context) -> None:
        if is_deployed:
            return error and throw(error("new"))
        ctx.step("charge", str)
        ctx.on_failure("refund", str)
        return ctx.wait_for_event("never")

    handle = order.spawn()
    sandbox.drain()
    is_deployed = True
    handle.cancel()
    sandbox.advance(days=1)
    message = handle.info().failure_reason["message"]
    assert "reached 'charge', which had finished earlier, and the undo step 'refund'." in message
    assert message.endswith(f" It raised {error.__name__}: new" if error else "and requeue the task.")
    assert page(app, handle).discrepancies == ()


@pytest.mark.parametrize("is_wrapped", [False, True])
def test_only_an_error_of_the_function_names_the_steps_that_it_was_raised_from(app, sandbox, is_wrapped):
    @app.task
    def order(ctx: Context) -> None:
        try:
            ctx.step("card", throw, GiveUp("no card"))
        except StepFailed as error:
            if is_wrapped:
                raise GiveUp("not paid") from error
            ctx.step("invoice", throw, GiveUp("no address"))

    handle = order.spawn()
    sandbox.drain()
    assert handle.info().failure_reason.get("raised_from") == (["card"] if is_wrapped else None)


@pytest.mark.parametrize(("delay", "shown"), [(0.1234, "0.123"), (1.0, "1"), (1.6, "2"), (5, None)])
def test_the_log_says_when_the_next_attempt_comes(app, sandbox, caplog, delay, shown):
    retry = RetryStrategy(kind="fixed", base_seconds=delay, jitter_factor=0)

    @app.task(name="order", attempts=3, retry=retry)
    def order(ctx: Context) -> None:
        if shown is None:
            Variables().run(handle.cancel)
        raise OSError("down")

    handle = order.spawn()
    sandbox.drain()
    then = (
        f"the next attempt is in {shown} s"
        if shown
        else "there is no further attempt, because the task is cancelled"
    )
    assert f"order: task {handle.task_id} failed, attempt 1 of 3; {then}: OSError: down" in caplog.messages


def test_the_page_shows_an_undo_step_that_only_the_last_replay_has_registered(app, sandbox):
    undo_steps = ["refund"]

    @app.task
    def order(ctx: Context) -> None:
        for name in undo_steps:
            ctx.on_failure(name, str)
        ctx.wait_for_event("never")

    handle = order.spawn()
    sandbox.drain()
    undo_steps.append("release")
    handle.cancel()
    sandbox.drain()
    assert page(app, handle).undo_steps == ("refund", "release")


def test_the_question_names_each_step_in_doubt_and_has_no_due_time(app, sandbox):
    @app.task(ask_before_undo=True, deadline=60)
    def order(ctx: Context) -> None:
        ctx.on_failure("refund", str)
        with suppress(StepFailed):
            ctx.step(Step("engrave", irreversible=True, attempts=1), throw, OSError())
        ctx.step(SHIP, throw, OSError())

    order.spawn()
    sandbox.drain()
    [asked] = app.engine.open_questions()
    assert asked.question.startswith("Has 'engrave' or 'ship' happened?")
    assert sandbox.advance(hours=1) == 0


@pytest.mark.parametrize("asks", [False, True])
def test_an_accident_records_what_a_requeue_or_an_answer_has_to_retry(app, sandbox, caplog, asks):
    @app.task(name="order", ask_before_undo=asks, attempts=1)
    def order(ctx: Context) -> None:
        ctx.on_failure("refund", str)
        try:
            ctx.step(Step("pack", attempts=1), throw, OSError())
        except StepFailed as error:
            ctx.step("tell", str)
            ctx.wait_for_event("told")
            raise ValueError("no box") from error

    handle = order.spawn()
    sandbox.drain()
    app.emit("told")
    sandbox.drain()
    if asks:
        app.answer(handle, "fail")
        sandbox.drain()
    reason = handle.info().failure_reason
    assert (reason["final"], reason["raised_from"], reason["handled"]["tell"]) == (True, ["pack"], "pack")
    assert reason.get("passes_on") == ["pack"]
    assert "tell" in reason["handlers"]
    assert (f"order: task {handle.task_id} failed permanently: ValueError: no box" in caplog.text) != asks


@pytest.mark.parametrize("is_readable", [True, False])
def test_the_log_says_why_a_hook_has_missed_the_end(app, sandbox, caplog, monkeypatch, is_readable):
    class Broken:
        def ended(self, ctx, info, error):
            raise OSError

    app.hook(Broken())
    if not is_readable:
        monkeypatch.setattr(engine_queries, "has_ended_in", lambda *_, **__: throw(StoreError("gone")))
    handle = app.task(name="order")(lambda: None).spawn()
    sandbox.drain()
    task = f"task {handle.task_id}"
    why = (
        f"a hook raised an exception after {task} ended"
        if is_readable
        else f"the `ended` hooks of {task} could not be called: gone"
    )
    assert f"order: {why}" in caplog.messages
    assert handle.status() == "completed"
