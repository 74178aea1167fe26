"""The plan of a cancellation names the tasks that need the result, and the undo steps that they may run."""

import json

import pytest

from cli.program.shop import run_command
from dura import Context, StoreBusy
from dura.actions.action import Target
from dura.actions.cancel import Cancel
from dura.monitor.describe_preview import sentences


@pytest.fixture
def cancel(app, capsys):
    return lambda *words: run_command(capsys, "cancel", app.engine.database.path, *words)


@pytest.fixture
def family(sandbox, app, done):
    """Returns a function that starts an order, and returns the ids of that order and of its child."""

    @app.task
    def ship(ctx: Context, number: int) -> None:
        ctx.sleep("pack", "1d")

    @app.task
    def order(ctx: Context, way: str, undoes: bool) -> None:
        if undoes:
            ctx.on_failure("refund", done.append, "refund")
        if way == "map":
            ctx.map("parcels", ship, [1])
            return
        parcel = ship.spawn(1)
        if way == "later":
            ctx.sleep("cool down", "1h")
        if way != "never":
            parcel.result()

    def start(way="now", *, undoes=True):
        parent = order.spawn(way, undoes)
        sandbox.drain()
        [child] = app.find(name="ship")
        return parent.task_id, child.task_id

    return start


@pytest.fixture
def terminal(monkeypatch):
    """The questions that a terminal was asked. It answers no."""
    questions = []
    monkeypatch.setattr("dura.cli.run_action.is_terminal", lambda _: True)
    monkeypatch.setattr("dura.cli.run_action.ask", lambda question: questions.append(question) or "n")
    return questions


def warnings_of(app, *task_ids, **options):
    plans = [Cancel(target=Target(task_id=each), **options).plan(app.engine.database) for each in task_ids]
    return [each.text for each in sentences(plans, "app.db", app.engine.now()) if each.is_warning]


@pytest.mark.parametrize("way", ["now", "map", "later"])
def test_a_script_is_told_of_the_refund_that_follows(sandbox, family, cancel, done, way):
    parent, child = family(way)
    said = cancel(child, "--json")
    warning = json.loads(said.out)["outcomes"][0]["warning"]
    assert (said.code, warning.count(f"order {parent[-8:]}")) == (0, 1)
    assert "will get TaskFailed" in warning
    assert "undo step 'refund'" in warning
    assert ("if it waits" in warning) == (way == "later")
    sandbox.advance("2h")
    assert done == ["refund"]


def test_a_waiting_parent_without_undo_steps_is_named(app, family):
    parent, child = family(undoes=False)
    [warning] = warnings_of(app, child)
    assert parent[-8:] in warning
    assert "undo" not in warning


def test_a_waiting_task_is_named_although_it_is_no_parent(sandbox, app):
    report = app.task(lambda: None, name="report").options(delay="1d").spawn()

    @app.task
    def mail(ctx: Context) -> None:
        report.result()

    waiter = mail.spawn()
    sandbox.drain()
    [warning] = warnings_of(app, report.task_id)
    assert f"mail {waiter.task_id[-8:]}" in warning


@pytest.mark.parametrize(("way", "undoes"), [("never", True), ("later", False)])
def test_a_parent_with_nothing_at_stake_is_not_named(app, family, way, undoes):
    assert warnings_of(app, family(way, undoes=undoes)[1]) == []


def test_a_parent_that_is_cancelled_too_is_not_named(app, family):
    parent, child = family()
    assert warnings_of(app, parent) == warnings_of(app, parent, child) == []
    app.engine.cancel_task(parent, children=False)
    assert warnings_of(app, child) == []


@pytest.mark.parametrize("children", [True, False])
def test_a_child_that_waits_for_its_parent_is_named_only_if_it_is_kept(sandbox, app, children):
    @app.task
    def mail(ctx: Context, order_id: str) -> None:
        order.handle(order_id).result()

    @app.task
    def order(ctx: Context) -> None:
        mail.spawn(ctx.task_id)
        ctx.sleep("pack", "1d")

    parent = order.spawn()
    sandbox.drain()
    assert len(warnings_of(app, parent.task_id, children=children)) == (0 if children else 1)


@pytest.mark.parametrize("way", ["now", "later"])
def test_a_terminal_is_asked_before_a_parent_may_undo(sandbox, family, cancel, terminal, done, way):
    _, child = family(way)
    said = cancel(child)
    sandbox.advance("2h")
    assert (said.code, len(terminal), "undo step 'refund'" in said.err, done) == (1, 1, True, [])


def test_yes_skips_the_question(family, cancel, terminal):
    assert (cancel(family()[1], "--yes").code, terminal) == (0, [])


def test_a_terminal_is_not_asked_if_the_parent_has_no_undo_steps(family, cancel, terminal):
    assert (cancel(family(undoes=False)[1]).code, terminal) == (0, [])


def test_a_terminal_is_not_asked_about_the_undo_steps_of_the_task_itself(family, cancel, terminal):
    assert (cancel(family()[0]).code, terminal) == (0, [])


def test_a_plan_that_cannot_be_read_does_not_stop_a_cancellation(family, cancel, terminal, monkeypatch):
    def fail(*_):
        raise StoreBusy("the store is busy")

    monkeypatch.setattr(Cancel, "plan", fail)
    parent, child = family()
    assert cancel(parent, child).code != 0  # Several tasks are never cancelled without a question.
    assert (cancel(child).code, terminal) == (0, [])


@pytest.mark.parametrize("words", [[], ["--from-scratch"], ["--from-step", "reserve"]])
def test_each_requeue_that_passes_a_refund_by_asks(sandbox, app, terminal, capsys, words):
    @app.task(attempts=1)
    def order(ctx: Context) -> None:
        ctx.step("reserve", int)
        try:
            ctx.step("ship", lambda: 1 / 0)
        except Exception:
            ctx.step("refund", int)
            raise

    handle = order.spawn()
    sandbox.advance("1d")
    said = run_command(capsys, "requeue", app.engine.database.path, handle.task_id, *words)
    assert (said.code, len(terminal)) == (1, 1)
