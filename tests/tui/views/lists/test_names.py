"""A task, its attempts and its waits have the same words in every view."""

import pytest

from dura import Context, Dura, Limit, Step, process_task
from dura.monitor import Monitor
from dura.monitor.format.cells import plain
from dura.monitor.format.table import CellContext
from dura.monitor.format.task_labels import task_name
from dura.monitor.lists.tasks.events_and_approvals import APPROVALS
from dura.monitor.lists.tasks.leases_and_sleepers import SLEEPING
from dura.monitor.problems.collect import problems
from dura.monitor.task.explain import task_sentence
from dura.monitor.task.header import summary, why_lines
from dura.monitor.task.printed_waterfall import page_facts
from dura.records import AuditQuery, FailureKey, Want
from dura.redaction import MARK, Redaction
from support.stores import stores
from tui.support.harness import ask, claim, rows_shown, running, says, until


def read(path, clock, **wanted):
    with Monitor(path, clock=clock, redaction=Redaction()) as monitor:
        return monitor.snapshot(Want(complete=True, **wanted))


def column(table, label, snapshot, **options):
    (found,) = (each for each in table.columns if each.label == label)
    context = CellContext(snapshot, snapshot.taken_at, **options)
    return [plain(found.cell(row, context)) for row in table.records(snapshot)]


def run_one(app, engine):
    process_task(engine, handlers=app.handlers(), task=claim(engine))


@pytest.fixture
def app(path, engine):
    app = Dura(path)
    app.use(engine)
    return app


async def test_an_order_keeps_its_name_and_its_attempt_from_the_overview_to_the_audit(
    app, path, engine, clock
):
    @app.task
    def order(ctx: Context, number):
        ctx.step(Step("charge", attempts=7), int, "many")

    short = order.options(key="order-4711").spawn(4711).task_id[-8:]
    run_one(app, engine)
    engine.emit_event(event_name="other", payload=1, actor="ann")
    async with running(path, clock) as pilot:
        await says(pilot, "order", "retrying: ValueError")
        await pilot.press("4")
        await says(pilot, "↻ order order-4711", "attempt 2 of 7", "retries")
        await pilot.press("enter")
        await says(pilot, "order order-4711", short, "attempt 2 of 7")
        await pilot.press("w")
        await says(pilot, "Wake order order-4711?")
        await pilot.press("y")
        await says(pilot, f"woke order order-4711 {short}")
        await pilot.press("a")
        await says(pilot, "2 entries", "CHANGE")
        await pilot.press("slash", *"4711", "enter")
        await until(pilot, lambda: rows_shown(pilot) == 1)
        await says(pilot, "1 entry", f"wake order order-4711 {short}")


def test_a_name_that_is_made_of_parameters_hides_secrets(app, path, engine, clock):
    @app.task
    def login(ctx: Context, password):
        ctx.wait_for_event("go")

    task_id = login.spawn(password="hunter2").task_id
    run_one(app, engine)
    (waiter,) = read(path, clock, awaited=1).awaited[0].waiters
    engine.cancel_task(task_id, actor="ann", undo=False)
    engine.spawn_task(name="logout", params={"password": "hunter2"}, max_attempts=1)
    run = claim(engine)
    assert run.task_id != task_id
    engine.fail_run(
        run_id=run.run_id, claim_token=run.claim_token, reason={"type": "KeyError", "message": "x"}
    )
    found = read(path, clock, audit_query=AuditQuery(), failed_tasks=FailureKey(by="error", key="KeyError"))
    rows = (waiter, *found.audit_page.entries, *found.failed_tasks.tasks)
    assert [task_name(row) for row in rows] == ["login password=[hidden]"] * 2 + ["logout password=[hidden]"]


def test_a_question_is_no_event(path, engine, clock):
    task_id = engine.spawn_task(name="order", params=None).task_id
    ask(engine, claim(engine), "Ship it?", {"type": "boolean"}, timeout=4 * 3600)
    clock.advance(60)
    found = read(path, clock, sleepers=1, task_id=task_id)
    assert column(SLEEPING, "CAUSE", found) == ["? needs you"]
    assert "waits for an answer, 3h 59m left: Ship it?" in plain(summary(found.task, found.taken_at)[1])


def test_a_wait_for_children_is_no_event(app, path, engine, clock):
    @app.task
    def part(ctx: Context, number):
        return number

    @app.task
    def whole(ctx: Context):
        ctx.map("parts", part, [1, 2])

    whole.spawn()
    run_one(app, engine)
    assert column(SLEEPING, "CAUSE", read(path, clock, sleepers=1)) == ["◆ children"]


def test_the_age_of_a_wait_is_not_that_of_its_task(app, path, engine, clock):
    @app.task
    def order(ctx: Context):
        ctx.wait_for_event("paid")

    order.spawn()
    clock.advance(40)
    run_one(app, engine)
    clock.advance(5)
    assert column(APPROVALS, "AGE", read(path, clock, approvals=1)) == ["5s"]
    with stores.plain(path) as connection:
        connection.execute("UPDATE waits SET asked_at = NULL")  # As 2.4.0 stores it.
    assert column(APPROVALS, "AGE", read(path, clock, approvals=1)) == ["≤45s"]


def test_a_chain_names_its_tasks_only_on_the_screen_and_hides_secrets(app, path, engine, clock):
    @app.task(limit=Limit("door"))
    def login(ctx: Context, password):
        ctx.wait_for_event("go")

    holder = f"login {login.spawn('hunter2').task_id[-8:]}"
    run_one(app, engine)
    waiting = [login.options(key=f"user-{number}").spawn("hunter2").task_id for number in range(30)]
    engine.claim_task(worker_id="other")
    clock.advance(7200)
    snapshot = read(path, clock, task_id=waiting[0], holdups=True)
    assert "hunter2" not in repr(snapshot)
    for named in (True, False):
        chain = plain(
            why_lines(snapshot.task, clock(), "db")[0] if named else task_sentence(snapshot.task, clock())
        )
        (problem,) = (each for each in problems(snapshot, clock(), named=named) if each.kind == "key_backlog")
        assert chain.startswith(f"login {'user-0 ' * named}{waiting[0][-8:]} waits")
        for said in (chain, problem.sentence):
            assert (MARK in said, holder in said) == (named, not named)


async def test_held_and_lost_runs_are_named_without_secrets(path, engine, clock):
    engine.spawn_task(name="login", params={"password": "hunter2"})
    claim(engine, worker_id="first", timeout_secs=10)
    clock.advance(60)
    claim(engine, worker_id="second")
    snapshot = read(path, clock, workers=True, leases=1)
    name = task_name(snapshot.leases[0])
    assert MARK in name
    assert "hunter2" not in repr(snapshot)
    async with running(path, clock) as pilot:
        await pilot.press("3")
        await says(pilot, f"└ {name}", f"second took over {name}")


def test_relatives_are_named_as_in_the_lists(app, path, engine, clock):
    @app.task
    def page(ctx: Context, title):
        pass

    @app.task
    def book(ctx: Context):
        ctx.spawn(page, "intro")
        ctx.spawn(page, "outro")

    def relatives(task_id):
        found = page_facts(read(path, clock, task_id=task_id).task, clock())
        return {each.relative.task_id: plain(each.label + each.value) for each in found if each.relative}

    parent = book.options(key="book-7").spawn().task_id
    run_one(app, engine)
    children = relatives(parent)
    for (child, shown), title in zip(children.items(), ["intro", "outro"], strict=True):
        assert f"page {title} {child[-8:]}" in shown
        assert f"book-7 {parent[-8:]}" in relatives(child)[parent]
