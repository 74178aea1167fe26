"""What people learn about an order whose irreversible step may have happened, or has left work behind it."""

import re
from datetime import UTC, datetime

import pytest

from dura import ActionRefused, AsyncContext, GiveUp, Monitor, RetryAfter, Step
from dura.app.execution.calling_code import current_attempt
from dura.cli import main
from dura.monitor.problems import collect
from dura.monitor.problems.failed_tasks import discrepancy_problems
from dura.records import Want
from support.processes.shells import split
from support.scenarios.kinds import both_kinds, task_of

SHIP = Step("ship", irreversible=True, attempts=2)


@pytest.fixture
def order(app, done):
    """Make a task that registers a refund, awaits each of `calls`, and captures the money."""

    def make(kind, *calls, name="order", refunds=True, **options):
        @task_of(app, kind, name=name, **options)
        async def task(ctx: AsyncContext) -> None:
            if refunds:
                ctx.on_failure("refund", done.append, "refund")
            for call in calls:
                await call(ctx)
            if name == "order":
                await ctx.step("capture", done.append, "capture")

        return task

    return make


@pytest.fixture
def below(order):
    """Move a call into a descendant without undo steps."""

    def move(kind, call, depth):
        if depth == 0:
            return call
        child = order(kind, move(kind, call, depth - 1), name=f"level{depth}", refunds=False)

        async def await_child(ctx):
            await ctx.gather(await ctx.spawn(child))

        return await_child

    return move


@pytest.fixture
def ship(done):
    return lambda ctx: ctx.step(SHIP, done.append, "ship")


def wait(ctx):
    return ctx.wait_for_event("go on")


def carrier(replies, how="step", step=SHIP):
    """Return a call of `SHIP` that gets these replies, one after the other."""
    left = replies.split()

    def send(*_):
        reply = left.pop(0)
        if reply == "stop":  # Like a crash, this ends the run and counts no failure.
            raise current_attempt.get().run.lifecycle.pause()
        if reply != "nothing":
            raise {"lost": TimeoutError(), "busy": RetryAfter(1), "refused": GiveUp("409")}[reply]

    return lambda ctx: getattr(ctx, how)(step, send, **({"every": 1} if how == "poll" else {}))


def snapshot(app, **wanted):
    with Monitor(app.engine.database.address, clock=app.engine.now) as monitor:
        return monitor.snapshot(Want(**wanted))


def problems(app, kind):
    found = discrepancy_problems(snapshot(app, other_arguments=True), app.engine.now())
    return [each for each in found if each.key.startswith(kind)]


def follow(problem, command, sandbox):
    """Run a command as the problem's advice spells it."""
    [line] = re.findall(f"`dura ({command} [^`]+)`", problem.advice)
    assert main(split(line)) == 0
    catch_up(sandbox)


def catch_up(sandbox):
    """Run the tasks that a command has made due by the real clock."""
    sandbox.now = max(sandbox.now, datetime.now(UTC))  # noqa: TID251 - commands use the real clock
    sandbox.advance(hours=1)


# --- a refused repetition ---------------------------------------------------------------------------------


@both_kinds
@pytest.mark.parametrize(
    ("replies", "how", "asks"),
    [
        ("lost refused", "step", True),
        ("stop refused", "step", True),
        ("busy stop refused", "step", True),
        ("lost busy refused", "step", True),
        ("lost nothing refused", "poll", True),
        ("refused", "step", False),
        ("busy busy refused", "step", False),
        ("nothing refused", "poll", False),
        ("lost refused", "transaction", False),
    ],
)
def test_a_refusal_after_a_lost_reply_asks_first(app, sandbox, order, done, kind, replies, how, asks):
    handle = order(kind, carrier(replies, how)).spawn()
    sandbox.advance(hours=1)
    if asks:
        assert (done, handle.status()) == ([], "sleeping")
        app.answer(handle, "fail")
        sandbox.advance(hours=1)
    assert (done, handle.status(), handle.info().failed_too_late) == (["refund"], "failed", False)


@pytest.mark.parametrize("depth", [1, 2])
def test_the_descendant_that_lost_the_reply_asks_and_one_answer_decides(
    app, sandbox, order, below, done, depth
):
    handle = order("ordinary", below("ordinary", carrier("lost refused"), depth)).spawn()
    sandbox.advance(hours=1)
    [asked] = app.engine.open_questions()
    assert (done, asked.task_id) == ([], app.find(name="level1")[0].task_id)
    app.answer(asked.task_id, "fail")
    sandbox.advance(hours=1)
    assert (done, handle.status()) == (["refund"], "failed")


def test_a_refusal_that_a_requeue_repeats_asks_nothing(app, sandbox, order, done):
    child = order("ordinary", carrier("refused refused"), name="parcel", refunds=False).options(key="p1")
    handle = order("ordinary", lambda ctx: ctx.spawn(child), wait).spawn()
    sandbox.drain()
    app.engine.requeue_task(child.spawn().task_id)
    sandbox.drain()
    handle.cancel()
    sandbox.drain()
    assert done == ["refund"]


@both_kinds
@pytest.mark.parametrize("depth", [0, 1])
@pytest.mark.parametrize("has_shipped", [False, True])
def test_a_refusal_after_again_asks_once_more(app, sandbox, order, below, done, kind, depth, has_shipped):
    handle = order(kind, below(kind, carrier("lost lost refused"), depth)).spawn()
    sandbox.advance(hours=1)
    owner = app.engine.open_questions()[0].task_id
    app.answer(owner, "again")
    sandbox.advance(hours=1)
    [asked] = app.engine.open_questions()
    assert (done, "`dura set-result`" in asked.question) == ([], True)
    if has_shipped:
        assert main(["set-result", str(app.engine.database.address), owner, "ship", "--value", "null"]) == 0
    else:
        app.answer(owner, "fail")
        for each in (sandbox.advance(hours=1), *app.engine.open_questions())[1:]:
            app.answer(each.task_id, "fail")
    catch_up(sandbox)
    assert (done, handle.status()) == ((["capture"], "completed") if has_shipped else (["refund"], "failed"))


@both_kinds
def test_a_renamed_step_asks_once_more_too(app, sandbox, order, done, kind):
    renamed = Step("dispatch", was="ship", irreversible=True, attempts=1)
    handle = order(kind, carrier("lost refused", step=renamed)).spawn()
    sandbox.advance(hours=1)
    app.answer(handle, "again")
    sandbox.advance(hours=1)
    assert (done, len(app.engine.open_questions())) == ([], 1)


# --- work that is left ------------------------------------------------------------------------------------


@both_kinds
@pytest.mark.parametrize("command", ["requeue", "acknowledge"])
@pytest.mark.parametrize("deadline", [None, 60])
def test_work_left_warns_until_its_advice_is_followed(
    app, sandbox, order, ship, done, kind, command, deadline
):
    handle = order(kind, ship, wait, deadline=deadline).spawn()
    sandbox.drain()
    if deadline is None:
        handle.cancel()
    sandbox.advance(days=2)
    app.emit("go on")
    [problem] = problems(app, "")
    assert (problem.severity, problem.actions) == ("warning", ("requeue", "acknowledge"))
    follow(problem, command, sandbox)
    assert (done, problems(app, "")) == (["ship"] + ["capture"] * (command == "requeue"), [])


@pytest.fixture
def late_orders(app, sandbox, order, ship):
    """The ids of two orders that miss their deadlines after shipping. A third task misses it before."""
    shipped = order("ordinary", ship, wait, deadline=60)
    ids = [shipped.spawn().task_id for _ in range(2)]
    order("ordinary", wait, name="early", refunds=False, deadline=60).spawn()
    sandbox.advance(120)
    app.emit("go on")
    return ids


def test_work_left_comes_before_the_failures_whose_acknowledgement_would_end_it(app, late_orders):
    found = snapshot(app, open_failures=True, other_arguments=True)
    kinds = [each.kind for each in collect.problems(found, app.engine.now())]
    assert kinds.index("other_arguments") < kinds.index("failed")


def test_acknowledging_says_before_and_after_how_to_finish(
    app, sandbox, late_orders, done, capsys, monkeypatch
):
    said = []
    monkeypatch.setattr("dura.cli.run_action.is_terminal", lambda _: True)
    monkeypatch.setattr("dura.cli.run_action.ask", lambda _: said.append(capsys.readouterr().err) or "y")
    assert main(["acknowledge", str(app.engine.database.address), "--all"]) == 0
    said.append(capsys.readouterr().err)
    assert [each.count("`work_left` warning for 2 tasks") for each in said] == [1, 1]
    assert main(split(re.search("`dura (.*)`", said[1])[1])) == 0
    catch_up(sandbox)
    assert done.count("capture") == 2


def test_the_engine_logs_that_an_acknowledgement_has_ended_the_warning(app, late_orders, caplog):
    app.engine.acknowledge_task(late_orders[0])
    assert f"requeue_task({late_orders[0]!r})` would finish it" in caplog.text


def test_no_requeue_is_advised_after_a_later_undo_step(app, sandbox, order, ship, done):
    async def book(ctx):
        ctx.on_failure("unbook", done.append, "unbook")

    handle = order("ordinary", ship, book, wait).spawn()
    sandbox.drain()
    handle.cancel()
    sandbox.drain()
    [problem] = problems(app, "work_left")
    assert (problem.actions, "dura requeue" in problem.advice) == (("acknowledge",), False)
    follow(problem, "acknowledge", sandbox)
    assert (done, problems(app, "work_left")) == (["ship", "unbook"], [])


def test_no_acknowledgement_is_advised_while_an_undo_step_is_owed(app, sandbox, order, ship):
    bookings = []

    async def book(ctx):
        ctx.on_failure(Step("unbook", attempts=1), bookings.pop)

    handle = order("ordinary", ship, book, wait, deadline=60).spawn()
    sandbox.advance(hours=1)
    assert (handle.info().failure_reason["type"], problems(app, "work_left")) == ("UndoFailed", [])
    bookings.append("courier")
    app.engine.requeue_task(handle.task_id)
    sandbox.drain()
    assert [each.actions for each in problems(app, "work_left")] == [("acknowledge",)]


@both_kinds
@pytest.mark.parametrize("step", [SHIP, Step("send", was="ship", irreversible=True)], ids=["same", "renamed"])
def test_a_task_without_undo_steps_warns_after_each_cancellation(app, sandbox, order, kind, step):
    handle = order(kind, lambda ctx: ctx.step(step, int), wait, refunds=False).spawn()
    for _ in range(2):
        sandbox.drain()
        handle.cancel()
        sandbox.drain()
        assert len(problems(app, "work_left")) == 1
        assert app.engine.acknowledge_task(handle.task_id)
        app.engine.requeue_task(handle.task_id)


@pytest.mark.parametrize("undo", [False, True], ids=["without undo", "before the step"])
def test_other_cancellations_leave_nothing_to_acknowledge(app, sandbox, order, ship, done, undo):
    handle = order("ordinary", *((wait, ship) if undo else (ship, wait))).spawn()
    sandbox.drain()
    app.engine.cancel_task(handle.task_id, undo=undo)
    sandbox.drain()
    assert (done, problems(app, "work_left")) == (["refund" if undo else "ship"], [])
    with pytest.raises(ActionRefused, match="cancelled"):
        app.engine.acknowledge_task(handle.task_id)


@pytest.mark.parametrize("depth", [0, 1])
@pytest.mark.parametrize("is_late", [False, True])
def test_a_failed_order_says_whether_it_has_shipped(app, sandbox, order, below, ship, depth, is_late):
    ship = below("ordinary", ship, depth)
    handle = order("ordinary", *((ship, wait) if is_late else (wait, ship)), deadline=60).spawn()
    sandbox.drain()
    assert not handle.info().failed_too_late
    sandbox.advance(hours=1)
    info = handle.info()
    assert (info.state, info.failed_too_late, info.cancelled_too_late) == ("failed", is_late, False)


def test_erasing_the_task_that_has_shipped_allows_no_refund(app, sandbox, order, below, ship, done):
    handle = order("ordinary", below("ordinary", ship, 2), wait).spawn()
    sandbox.drain()
    assert main(["cleanup", str(app.engine.database.address), "--filter", "name:level1", "--yes"]) == 0
    handle.cancel()
    sandbox.drain()
    assert (done, handle.info().cancelled_too_late) == (["ship"], True)
