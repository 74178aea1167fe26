"""Leases has the processes, Sleeping has every wait, and Failures has all that needs repair."""

import re
from datetime import timedelta

import pytest

from dura import Context, Dura, RetryStrategy, Step, process_task
from dura.monitor import Monitor
from dura.monitor.format.cells import plain, task_state
from dura.records import TaskQuery, Want
from dura_tui.settings.bookmarks import Bookmark
from support.stores.claims import claim, started
from support.stores.stores import rows
from tui.snapshots.scenes import wait
from tui.support.harness import ask, monitor, rows_shown, running, says, table, text, view
from tui.support.office import confirm, refresh

pytestmark = pytest.mark.slow


def listed(pilot) -> list[str]:
    """The lines below the list's header, without the cursor, the bars and the gaps."""
    lines = text(pilot).splitlines()[table(pilot).region.y + 1 :][: table(pilot).row_count]
    return [" ".join(re.sub("[▌━─]", " ", line).split()) for line in lines]


def delay(engine, name, *minutes) -> list[str]:
    return [
        engine.spawn_task(name=name, params=f"p{each}", available_after=timedelta(minutes=each)).task_id
        for each in minutes
    ]


def cancelled(path) -> set[str]:
    return {task_id for (task_id,) in rows(path, "SELECT task_id FROM tasks WHERE state = 'cancelled'")}


def hold(engine, name, worker, seconds, **options) -> None:
    engine.spawn_task(name=name, params=None, **options)
    claim(engine, worker_id=worker, timeout_secs=seconds)


def block(engine, path, clock) -> None:
    """Let a task that has finished the step `charge` meet code in which that step has another name."""

    def run(step: str, *, spawns: bool = False) -> None:
        app = Dura(path)
        app.use(engine)

        @app.task(name="renew")
        def renew(ctx: Context) -> None:
            ctx.step(step, int)
            ctx.sleep("settle", 60)

        if spawns:
            renew.spawn()
        process_task(engine, handlers=app.handlers(), task=claim(engine))

    run("charge", spawns=True)
    for _ in range(5):
        clock.advance(61)
        run("take payment")


async def test_the_process_whose_lease_ends_first_comes_first_with_all_its_tasks(path, engine, clock):
    hold(engine, "slow", "web1:7:a", 900)
    hold(engine, "middle", "web2:8:a", 600, steps=["fetch", "parse"])
    hold(engine, "urgent", "web1:7:b", 300)
    async with running(path, clock) as pilot:
        await pilot.press("3")
        assert listed(pilot) == [
            "? web1:7 2 busy",
            "├ urgent · 5m 00s",
            "└ slow · 15m",
            "",
            "? web2:8 1 busy",
            "└ middle in fetch 0/2 10m",
        ]
        seen = []
        for key in "jjjkkk":
            await pilot.press(key)
            seen.append(table(pilot).record.name)
        assert seen == ["slow", "middle", "middle", "slow", "urgent", "urgent"]


async def test_the_name_workers_opens_leases_and_finds_an_idle_worker_too(path, engine, clock):
    hold(engine, "load", "web1:7:a", 900)
    engine.spawn_task(name="quick", params=None)
    engine.complete_run(run_id=claim(engine, worker_id="web2:8:a").run_id)
    async with running(path, clock, start=Bookmark("workers", "web2")) as pilot:
        await says(pilot, "web2:8")
        assert (view(pilot).id, listed(pilot)) == ("leases", ["? web2:8 idle"])


async def test_sleeping_has_questions_then_events_then_the_rest_and_folds_only_the_rest(path, engine, clock):
    delay(engine, "remind", 20, 40, 50)
    delay(engine, "report", 30)
    for _ in range(2):
        ask(engine, started(engine, name="order", params=None), "Ship it?", {})
    wait(engine, "paid:1", None)
    async with running(path, clock) as pilot:
        await pilot.press("4")
        shown = listed(pilot)
        assert shown[:5] == ["Needs you 2", *["? order Ship it? · no timeout"] * 2, "", "Awaited events 1"]
        assert re.fullmatch("◆ .* paid:1 · no timeout", shown[5])
        assert shown[7:] == [
            "By due time 4",
            "◐ remind \N{MULTIPLICATION SIGN}3 ▸ its start time 20m starts",
            "◐ report p30 its start time 30m starts",
        ]
        await pilot.press("G", "k", "right")
        assert [line.split()[2] for line in listed(pilot)[9:]] == ["p20", "p40", "p50", "p30"]
        await pilot.press("left")
        assert listed(pilot) == shown


@pytest.mark.parametrize(
    ("keys", "names"),
    [("", "a"), ("space j space", "ac"), ("j space j V", "bc"), ("j space k k V", "ab"), ("* space", "bc")],
)
async def test_a_fold_stands_for_exactly_its_tasks(path, engine, clock, keys, names):
    tasks = {"a": delay(engine, "a", 1, 9), "b": delay(engine, "b", 2), "c": delay(engine, "c", 3, 4)}
    async with running(path, clock) as pilot:
        await pilot.press("4", *keys.split(), "c")
        await confirm(pilot)
    assert cancelled(path) == {task_id for name in names for task_id in tasks[name]}


async def test_the_row_under_the_cursor_does_not_vanish_into_a_fold(path, engine, clock):
    [watched] = delay(engine, "remind", 20)
    async with running(path, clock) as pilot:
        await pilot.press("4")
        delay(engine, "remind", 10)
        await refresh(pilot)
        assert (table(pilot).ghost, view(pilot).target().task_id) == (None, watched)


@pytest.mark.parametrize(
    ("typed", "name"), [("kettles", "restock"), ("stock", "restock"), ("remi", "remind")]
)
async def test_text_finds_a_wait_by_its_question_or_by_its_task(path, engine, clock, typed, name):
    delay(engine, "remind", 20)
    ask(engine, started(engine, name="restock", params=None), "Who delivers kettles?", {})
    ask(engine, started(engine, name="order", params=None), "Ship it?", {})
    async with running(path, clock, start=Bookmark("approvals", typed)) as pilot:
        await says(pilot, "1 match")
        assert [record.name for record in table(pilot).records.values()] == [name]
        await pilot.press("asterisk", "c")
        await confirm(pilot)
    assert rows(path, "SELECT task_name FROM tasks WHERE state = 'cancelled'") == [(name,)]


async def test_failures_ends_with_blocked_tasks_and_steps_in_doubt(path, engine, clock):
    ask(engine, started(engine, name="order", params=None), "Ship it?", {})
    block(engine, path, clock)
    app = Dura(path)
    app.use(engine)

    def transfer() -> None:
        raise TimeoutError

    @app.task
    def pay(ctx: Context) -> None:
        ctx.step(Step("transfer", once=True, retry=RetryStrategy(kind="none")), transfer)

    pay.spawn()
    while task := engine.claim_task(worker_id="w1"):
        process_task(engine, handlers=app.handlers(), task=task)
    async with running(path, clock) as pilot:
        await pilot.press("6")
        heading, doubt, blocked = listed(pilot)[-3:]
        assert heading == "Waiting for repair"
        assert (doubt.startswith("? 1 needs you pay "), blocked.startswith("■ 1 blocked renew ")) == (
            True,
            True,
        )
        await pilot.press("G", "k")
        await says(pilot, "i answer")
        await pilot.press("j", "enter")
        assert (monitor(pilot).main.shown, rows_shown(pilot)) == ("tasks", 1)
        await says(pilot, "■ blocked")


def test_an_unfinished_task_has_one_of_six_words_and_keeps_its_stored_state(path, engine, clock):
    block(engine, path, clock)
    delay(engine, "delayed", 5)
    ask(engine, started(engine, name="asking", params=None), "Ship it?", {})
    failing = started(engine, name="failing", params=None, retry=RetryStrategy(kind="fixed", base_seconds=90))
    engine.fail_run(run_id=failing.run_id, reason={})
    started(engine, name="busy", params=None)
    engine.spawn_task(name="new", params=None)
    with Monitor(path, clock=clock) as reader:
        tasks = reader.snapshot(Want(tasks=TaskQuery())).tasks.tasks
    assert {task.name: (plain(task_state(task)), task.state) for task in tasks} == {
        "new": ("○ ready", "pending"),
        "busy": ("● running", "running"),
        "delayed": ("◐ sleeping", "sleeping"),
        "failing": ("↻ retrying", "sleeping"),
        "asking": ("? needs you", "sleeping"),
        "renew": ("■ blocked", "sleeping"),
    }
