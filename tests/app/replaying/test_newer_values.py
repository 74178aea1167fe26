"""What a newer release may store: unknown keys are ignored, and unknown values wait for a worker that knows them."""

from __future__ import annotations

import json
from dataclasses import dataclass
from functools import partial

import pytest

from cli.shop import run_command
from dura import AsyncContext, Context, Every, GiveUp, RetryStrategy, Step
from dura.store.core.damage import columns_of
from dura.store.core.marks import Mark
from dura.store.operations.steps.asked import is_same_question, unknown_form
from dura.store.operations.steps.open_calls import place_in
from support.stores import TABLES, plain, rows

NEWER = "a newer release of dura has stored 'novel'"

BY_NAME = {"params", "first_params", "properties", "answer", "open", "handled", "sleeps"}
"""The columns and keys whose objects have the application's names as their keys."""


@dataclass
class Approval:
    cents: int

    def __post_init__(self):
        if self.cents < 0:
            raise ValueError("it is negative")


@pytest.fixture(params=["ordinary", "async"])
def order(request, app, done):
    """A task that charges, is held up in the way that its argument names, and ships."""
    failed = set()

    def note(what, how):
        if what == how and how not in failed:
            failed.add(how)
            raise OSError("the service is down")
        if what == "ship" and how in ("undo", "refund"):
            raise GiveUp("sold out")
        done.append(f"{how}: {what}")

    refund = Step("refund", retry=RetryStrategy(kind="fixed", base_seconds=60))
    waits = {
        "sleep": lambda ctx: ctx.sleep("pause", 60),
        "undo": lambda ctx: ctx.sleep("pause", 60),
        "refund": lambda ctx: ctx.step("pack", int),
        "ask": lambda ctx: ctx.ask("approve", "How much?", Approval),
        "event": lambda ctx: ctx.wait_for_event("paid", int),
        "message": lambda ctx: ctx.receive("count", int),
        "retry": lambda ctx: ctx.step("pack", note, "retry", "retry"),
        "doubt": lambda ctx: ctx.step(Step("pack", once=True), note, "doubt", "doubt"),
        "accident": lambda ctx: ctx.step(Step("pack", attempts=1), note, "accident", "accident"),
    }

    def ordinary(ctx: Context, how: str) -> None:
        ctx.step("charge", note, "charge", how)
        ctx.on_failure(refund, note, "refund", how)
        waits[how](ctx)
        ctx.step("ship", note, "ship", how)

    async def awaited(ctx: AsyncContext, how: str) -> None:
        await ctx.step("charge", note, "charge", how)
        ctx.on_failure(refund, note, "refund", how)
        await waits[how](ctx)
        await ctx.step("ship", note, "ship", how)

    return app.task(name="order", ask_before_undo=True)(awaited if request.param == "async" else ordinary)


EFFECTS = {
    **{how: ["charge", "ship"] for how in ("sleep", "ask", "event", "message")},
    **{how: ["charge", how, "ship"] for how in ("retry", "doubt", "accident")},
    **{how: ["charge", "refund"] for how in ("undo", "refund")},
}
ANSWERS = {"ask": {"cents": 5}, "doubt": "again", "accident": "again"}


def spawn(app, how):
    retry = RetryStrategy(kind="fixed", base_seconds=60)
    return app.engine.spawn_task(name="order", params={"how": how}, retry=retry).task_id


def assert_ended(app, done, how, task_id):
    assert [each.split(": ")[1] for each in done if each.startswith(f"{how}:")] == EFFECTS[how]
    assert app.engine.get_task(task_id).state == ("completed" if "ship" in EFFECTS[how] else "failed")


@pytest.fixture
def dura(app, capsys):
    def run(command, *arguments):
        found = run_command(capsys, command, app.engine.db_path, *arguments)
        assert found.code == 0, found.err
        return " ".join(found.out.split())

    return run


def with_key(value, name):
    if isinstance(value, list):
        return [with_key(each, name) for each in value]
    if not isinstance(value, dict):
        return value
    added = {} if name in BY_NAME else {"novel": {"since": [3]}}
    return added | {key: with_key(each, key) for key, each in value.items()}


def add_keys(app):
    """Add a key to every JSON object of dura's own, and return the columns that had one."""
    changed = set()
    with plain(app.engine.db_path) as connection:
        for table in {*TABLES, "dura_messages", "dura_schedules"}:
            names = [each.name for each in app.engine.database.read(partial(columns_of, table=table))]
            for rowid, *row in connection.execute(
                f"SELECT rowid, {', '.join(names)} FROM {table}"
            ).fetchall():
                for name, text in zip(names, row, strict=True):
                    if isinstance(text, str) and text.startswith(("{", "[{")):
                        new = json.dumps(with_key(json.loads(text), name))
                        connection.execute(f"UPDATE {table} SET {name} = ? WHERE rowid = ?", (new, rowid))
                        changed.add(f"{table}.{name}")
    return changed


def respell(app, column, old, new):
    table, name = column.split(".")
    sql = f"UPDATE {table} SET {name} = replace({name}, ?, ?) WHERE {name} LIKE ? RETURNING 1"
    assert rows(app.engine.db_path, sql, f'"{old}"', f'"{new}"', f'%"{old}"%')


def test_tasks_finish_with_an_unknown_key_in_every_object(app, sandbox, order, done, dura):
    @app.task
    def report(ctx: Context, kind: str) -> None:
        ctx.step("write", done.append, kind)
        ctx.sleep("rest", 50)

    app.schedule("coded", Every(20, overlap="skip"), report, "coded")
    app.add_schedule("added", Every(20, overlap="skip"), report, "added")
    tasks = {how: spawn(app, how) for how in EFFECTS}
    dura("send", tasks["message"], '"many"')
    app.engine.emit_event(event_name="paid", payload="much")
    sandbox.advance(45)
    assert add_keys(app) >= {
        "tasks.owed", "tasks.ending", "tasks.retry_strategy", "waits.question", "runs.unfit_payload", "state.value",
        "runs.failure_reason", "checkpoints.state", "dura_messages.refused_by", "dura_schedules.value",
    }  # fmt: skip
    for task_id in tasks.values():
        dura("task", task_id)
    dura("status")
    for how, answer in ANSWERS.items():
        app.engine.answer_question(task_id=tasks[how], answer=answer)
    dura("send", tasks["message"], "3")
    dura("set-result", tasks["event"], "paid", "--value", "3")
    add_keys(app)
    sandbox.advance(55)
    for how, task_id in tasks.items():
        assert_ended(app, done, how, task_id)
    assert (done.count("coded"), done.count("added")) == (2, 2)
    kept = json.loads(rows(app.engine.db_path, "SELECT value FROM dura_schedules")[0][0])
    assert all("novel" in part for part in (kept, kept["task"], kept["skipped"]))


def test_a_refused_answer_is_asked_for_again_although_its_form_has_an_unknown_key(app, sandbox, order, done):
    task_id = spawn(app, "ask")
    sandbox.drain()
    for cents in (-1, 1):
        add_keys(app)
        app.engine.answer_question(task_id=task_id, answer={"cents": cents})
        sandbox.drain()
    assert_ended(app, done, "ask", task_id)


@pytest.mark.parametrize(
    ("how", "column", "word"),
    [
        ("refund", "tasks.ending", "failed"),
        ("retry", "tasks.retry_strategy", "fixed"),
        ("ask", "waits.question", "integer"),
        ("doubt", "events.payload", "again"),
        ("accident", "events.payload", "again"),
    ],
)
def test_a_task_waits_until_its_value_is_understood(app, sandbox, order, done, dura, how, column, word):
    task_id = spawn(app, how)
    sandbox.drain()
    if how in ANSWERS:
        app.engine.answer_question(task_id=task_id, answer=ANSWERS[how])
    respell(app, column, word, "novel")
    assert_left(app, sandbox, done, dura, task_id)
    respell(app, column, "novel", word)
    sandbox.advance(30)
    assert_ended(app, done, how, task_id)


@pytest.mark.parametrize("cancels", [False, True])
def test_an_unknown_kind_of_outcome_is_not_replayed(app, sandbox, order, done, dura, cancels):
    task_id = spawn(app, "sleep")
    sandbox.drain()
    rows(app.engine.db_path, "UPDATE checkpoints SET kind = 'novel'")
    if cancels:
        app.engine.cancel_task(task_id)
    assert_left(app, sandbox, done, dura, task_id)
    rows(app.engine.db_path, "UPDATE checkpoints SET kind = NULL")
    sandbox.advance(30)
    assert done == ["sleep: charge", "sleep: refund" if cancels else "sleep: ship"]
    assert app.engine.get_task(task_id).state == ("cancelled" if cancels else "completed")


def assert_left(app, sandbox, done, dura, task_id):
    @app.task
    def other() -> int:
        return 7

    def progress():
        return [*done], rows(
            app.engine.db_path, "SELECT attempts, owed, ending FROM tasks WHERE task_id = ?", task_id
        )

    before, behind = progress(), other.spawn()
    assert sandbox.advance(80) < 12
    assert (progress(), behind.result()) == (before, 7)
    assert app.engine.get_task(task_id).state == "sleeping"
    why = dura("why", task_id)
    assert NEWER in why
    assert "start a worker with that release" in why.lower()
    assert NEWER in dura("task", task_id)
    assert NEWER in dura("status", "--json")


def test_a_task_without_steps_is_not_retried_by_an_unknown_strategy(app, sandbox, done, dura):
    @app.task(name="order", attempts=2)
    def order(how: str) -> None:
        done.append(how)
        if len(done) == 1:
            raise OSError("the service is down")

    task_id = spawn(app, "call")
    respell(app, "tasks.retry_strategy", "fixed", "novel")
    sandbox.drain()
    assert_left(app, sandbox, done, dura, task_id)
    respell(app, "tasks.retry_strategy", "novel", "fixed")
    sandbox.advance(30)
    assert (app.engine.get_task(task_id).state, done) == ("completed", ["call", "call"])


@pytest.mark.parametrize("word", ["once", "skip"], ids=["missed", "overlap"])
@pytest.mark.parametrize("added", [False, True])
def test_a_schedule_with_an_unknown_rule_stays_listed_and_keeps_its_due_time(
    app, sandbox, done, dura, added, word
):
    @app.task
    def report(kind: str) -> None:
        done.append(kind)

    make, column = (app.add_schedule, "dura_schedules.value") if added else (app.schedule, "state.value")
    make("new", Every(3600, overlap="skip"), report, "new")
    make("old", Every(3600, missed="all"), report, "old")
    sandbox.add(app)
    respell(app, column, word, "novel")
    app.engine.pause_schedule("new")
    app.engine.resume_schedule("new")
    sandbox.advance(3660)
    assert done == ["old"]
    assert '"novel"' in dura("schedules", "--json")
    if added:
        assert [each.name for each in app.added_schedules()] == ["new", "old"]
    else:
        assert NEWER in dura("status", "--json")
    respell(app, column, "novel", word)
    sandbox.advance(61)
    assert done == ["old", "new"]


def question(form, **others):
    return json.dumps({"question": "How much?", "details": {}, "form": form, "to": None} | others)


@pytest.mark.parametrize(
    ("asked", "wanted"),
    [
        (question({"properties": {"novel": {}}}), question({"properties": {}})),
        (question({"default": {"novel": 1}}), question({"default": {}})),
        (question({"anyOf": [{"minimum": 1}]}), question({"anyOf": [{}]})),
        (question({}, details={"novel": 1}), question({})),
        (question({"type": "textarea"}, to="ann"), question({"type": "textarea"})),
    ],
    ids=["field", "default", "limit", "details", "own type"],
)
def test_a_change_by_the_application_still_makes_another_question(asked, wanted):
    assert not is_same_question(asked, wanted)
    assert unknown_form("approve", asked, wanted) is None


def test_a_place_and_a_mark_may_have_unknown_keys():
    assert place_in('{"open": {"ship": "charge"}, "handled": {}, "novel": 1}') == ({"ship": "charge"}, {})
    mark = Mark.parse('{"copy_id": "1", "stage": "novel", "other": "new.db", "novel": 1}')
    assert "takes part in a copy with new.db" in str(mark.refusal("old.db"))
