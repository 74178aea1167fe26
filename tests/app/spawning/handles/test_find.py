"""`app.find`: exact, complete pages of tasks, newest first."""

import asyncio
import shutil
from datetime import timedelta
from pathlib import Path
from typing import Any

import pytest

from dura import AsyncContext, Context, Dura, FullTaskInfo, GiveUp, InvalidValue, Notice, Step, Task
from dura.store.queries import find_tasks, task_info
from dura.testing import Sandbox

pytestmark = pytest.mark.server

ODD = ["ann", "Ann", "ann lee", "ann ", "*", "a%", "a_n", "a.b", "$[0]", "a=b", '"', '"ann', "\\", "'", "?",
       "é", "e\u0301", "\\u00e9", "😀", "\n", "\x7f", "ann\0", "ann\0x", "7", "07", "null", '","user":"ann']  # fmt: skip

Job = Task[..., ..., Any]


@pytest.fixture(autouse=True)
def short_ranges(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(find_tasks, "_RANGE", 7)
    monkeypatch.setattr(find_tasks, "_BATCH", 3)


@pytest.fixture
def job(sandbox: Sandbox, app: Dura) -> Job:
    @app.task
    def job(ctx: Context, end: str = "completed") -> None:
        if end == "failed":
            raise GiveUp("no")
        if end == "sleeping":
            ctx.wait_for_event("never")

    return job


def ids(page: list[FullTaskInfo]) -> list[str]:
    return [each.task_id for each in page]


def all_pages(app: Dura, limit: int, **search: Any) -> list[FullTaskInfo]:
    found = page = app.find(limit=limit, **search)
    while len(page) == limit:
        page = app.find(limit=limit, before=page[-1].task_id, **search)
        assert not set(ids(page)) & set(ids(found))
        found = found + page
    return found


def test_pages_have_every_match_once_although_all_times_are_equal(
    sandbox: Sandbox, app: Dura, job: Job
) -> None:
    assert app.find() == []
    other = app.task(name="job2")(lambda end: None)
    ends = ["completed", "failed", "sleeping", "completed", "completed"]
    handles = [
        (job if n % 4 else other).options(meta={"user": str(n % 3), "n": str(n)}).spawn(ends[n % 5])
        for n in range(30)
    ]
    sandbox.drain()
    handles += [other.spawn("") for _ in range(4)]
    newest = [app.info(each.task_id) for each in reversed(handles)]
    assert len({each.enqueued_at for each in newest}) == 1
    assert app.find() == newest
    for name in (None, "job", "job*"):
        for state in (None, ["failed"], ["completed"], ["pending", "sleeping"], ["failed", "pending"]):
            for meta in ({}, {"user": "1"}, {"user": "0", "n": "0"}):
                assert all_pages(app, 4, name=name, state=state, meta=meta) == [
                    each
                    for each in newest
                    if name in (None, each.name)
                    and each.state in (state or [each.state])
                    and meta.items() <= each.meta.items()
                ]
    search = app.afind(name="job", state="completed", meta={"user": "0"}, limit=1, before=handles[15].task_id)
    assert asyncio.run(search) == [handles[9].info()]


def test_odd_keys_and_values_match_only_themselves_also_in_notices(
    sandbox: Sandbox, app: Dura, job: Job
) -> None:
    @app.on_failure
    @app.task
    def tell(notice: Notice) -> None:
        pass

    entries = [{"user": each} for each in [*ODD, ""]] + [{each: "user"} for each in ODD]
    handles = [job.options(meta=each).spawn("failed") for each in entries]
    sandbox.drain()
    for meta, handle in zip(entries, handles, strict=True):
        notice, task = app.find(meta=meta)
        assert (notice.name, task.task_id) == ("tell", handle.task_id)


def test_paging_continues_after_a_removed_task(sandbox: Sandbox, app: Dura, job: Job) -> None:
    oldest, removed, newest = (job.spawn(end).task_id for end in ("sleeping", "completed", "sleeping"))
    sandbox.advance(timedelta(days=1))
    app.engine.cleanup(timedelta(0))
    assert ids(app.find()) == [newest, oldest]
    assert ids(app.find(before=removed)) == ids(app.find(before=removed, state="sleeping")) == [oldest]


def test_page_is_filled_when_tasks_change_during_the_search(
    sandbox: Sandbox, app: Dura, job: Job, monkeypatch: pytest.MonkeyPatch
) -> None:
    first, second, cancelled, removed = (job.spawn("sleeping") for _ in range(4))
    sandbox.drain()
    search = find_tasks._ids

    def search_and_change(*arguments: Any) -> Any:
        found = list(search(*arguments))
        removed.cancel()
        sandbox.advance(timedelta(days=1))
        app.engine.cleanup(timedelta(0))
        cancelled.cancel()
        return iter(found)

    monkeypatch.setattr(find_tasks, "_ids", search_and_change)
    assert app.find(state="sleeping", limit=2) == [second.info(), first.info()]


def test_open_transaction_finds_its_own_tasks(app: Dura, job: Job) -> None:
    with app.transaction() as tx:
        spawned = tx.spawn(job)
        assert app.find() == app.find(state="pending") == [app.info(spawned.task_id)]


@pytest.mark.parametrize("is_async", [False, True])
def test_replay_keeps_the_answer_of_a_step_and_reads_again_between_steps(
    sandbox: Sandbox, app: Dura, job: Job, is_async: bool
) -> None:
    def ordinary(ctx: Context) -> list[list[str]]:
        stored = ctx.step("list", app.find, name="job")
        ctx.wait_for_event("go")
        return [ids(stored), ids(app.find(name="job"))]

    async def awaiting(ctx: AsyncContext) -> list[list[str]]:
        stored = await ctx.step("list", app.afind, name="job")
        await ctx.wait_for_event("go")
        return [ids(stored), ids(await app.afind(name="job"))]

    first = job.spawn().task_id
    lister = (app.task(awaiting) if is_async else app.task(ordinary)).spawn()
    sandbox.drain()
    second = job.spawn().task_id
    app.emit("go")
    sandbox.drain()
    assert lister.result() == [[first], [second, first]]


@pytest.mark.sqlite
def test_tasks_of_release_1_3_0_come_last(tmp_path: Path) -> None:
    app = Dura(shutil.copy(Path(__file__).parents[3] / "fixtures" / "store-1.3.0.db", tmp_path / "old.db"))
    try:
        old = ids(app.find())
        assert len(old) == sum(app.engine.task_counts_by_state().values()) > 2
        task = app.task(name="new")(lambda: None)
        new = [task.spawn().task_id for _ in range(3)]
        assert ids(all_pages(app, 2)) == new[::-1] + old
        assert all_pages(app, 1, state="pending") == [each for each in app.find() if each.state == "pending"]
    finally:
        app.engine.close()


def test_bad_arguments_are_refused_by_name(sandbox: Sandbox, app: Dura, job: Job) -> None:
    bad: dict[str, list[Any]] = {
        "name": ["", 7, job, "\ud800"],
        "state": ["", "done", "FAILED", [], ["failed", None], 7],
        "meta": ["", "user=7", {"user": 7}, {"user": None}, {7: "a"}, {"user": "\ud800"}],
        "limit": [0, -1, None, True, "5", 2**63],
        "before": ["", "7f3a9c12", 7, sandbox.now, job.spawn().info()],
    }
    for argument, values in bad.items():
        for value in values:
            with pytest.raises(InvalidValue, match=argument):
                app.find(**{argument: value})


@pytest.mark.parametrize("most_relatives", [2, 100])
def test_a_page_tells_which_tasks_have_failed_too_late(app, sandbox, monkeypatch, most_relatives):
    monkeypatch.setattr(task_info, "_MAX_FAMILY_TASKS", most_relatives)

    @app.task
    def part(ctx: Context, depth: int, ships: bool) -> None:
        if depth:
            ctx.spawn(part, depth - 1, ships).result()
        else:
            ctx.step(Step("ship", irreversible=ships), int)

    @app.task(name="order")
    def order(ctx: Context, shipper: str) -> None:
        ctx.step(Step("ship", irreversible=shipper == "itself"), int)
        ctx.spawn(part, 1, shipper == "grandchild").result()
        raise GiveUp("no")

    handles = [order.spawn(each) for each in ("itself", "nobody", "grandchild")]
    sandbox.drain()
    page = app.find(name="order")
    assert [each.failed_too_late for each in page] == [True, False, True]
    assert page == [each.info() for each in reversed(handles)]
