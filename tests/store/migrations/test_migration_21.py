"""Migration 21 fails the tasks that wait without a context, and stores the default of a schedule."""

import json
from pathlib import Path

import pytest

from dura import Context, Dura, Limit, TaskFailed
from dura.app.dry_run.check_deploy import replay_tasks
from releases.stores.dumps import restore
from store.migrations.old_rows import EARLIER, LATER, insert, upgraded
from support.stores.stores import plain, rows

pytestmark = [pytest.mark.server, pytest.mark.usefixtures("shared_sessions")]


@pytest.fixture
def old(path):
    restore(f"store-3.0.0{'' if isinstance(path, Path) else '-postgres'}", path)
    return path


def add_live_task(path, task_id, state, *, run=(), **columns):
    names = {"task_id": task_id, "state": state, "queue": "added"}
    insert(path, "runs", run_id=f"{task_id}-1", attempt=1, started_at=EARLIER, **names, **dict(run))
    times = {"enqueue_at": EARLIER, "first_started_at": EARLIER, "last_attempt_run": f"{task_id}-1"}
    insert(path, "tasks", task_name=task_id, params="{}", attempts=1, **names, **times, **columns)
    counts = "dura_counts" if isinstance(path, Path) else "task_count_shards"
    insert(path, counts, queue="added", task_name=task_id, state=state, tasks=1)


def add_wait(path, task_id, awaited, **columns):
    names = {"run_id": f"{task_id}-1", "task_id": task_id, "step_name": f"result of {awaited}"}
    insert(
        path, "waits", event_name=f"dura.ended:{awaited}", kind="task", subject=awaited, **names, **columns
    )


def asleep(event):
    return {"available_at": LATER, "sleep_cause": "event", "wake_event": event}


def test_a_waiting_job_fails_and_its_child_its_parent_and_its_limit_go_on(old):
    running = {"available_at": EARLIER, "claimed_by": "gone", "claim_token": 5, "claim_expires_at": LATER}
    limited = {"limit_key": "one", "limit_count": 1}
    add_live_task(old, "job", "running", run=running, has_place=1, **limited)
    add_wait(old, "job", "child", blocking_claim=5)
    add_live_task(
        old, "child", "pending", run={"available_at": EARLIER}, parent_id="job", parent_step="child"
    )
    add_live_task(old, "parent", "sleeping", run=asleep("dura.ended:job"), undoes=1)
    add_wait(old, "parent", "job")
    add_live_task(old, "next", "sleeping", run=asleep("dura.limit:one"), **limited)
    line = {"kind": "limit", "subject": "one", "line_queue": "", "line_priority": 0}
    insert(
        old,
        "waits",
        run_id="next-1",
        task_id="next",
        step_name="dura.limit",
        event_name="dura.limit:one",
        **line,
    )

    with upgraded(old) as engine:
        app = Dura(old)
        app.use(engine)
        job = app.task(name="job", queue="added")(lambda: pytest.fail("the job has started again"))
        child = app.task(name="child", queue="added")(lambda: "done")
        successor = app.task(name="next", queue="added", limit=Limit("one", 1))(lambda: "done")

        @app.task(queue="added")
        def parent(ctx: Context) -> str:
            try:
                job.handle("job").result()
            except TaskFailed as failure:
                return str(failure)

        assert engine.get_task("job").state == "failed"
        with app.workers(2, queues=["added"]):
            assert child.handle("child").result(60) == successor.handle("next").result(60) == "done"
            assert "has no `ctx`" in parent.handle("parent").result(60)
        assert engine.check() == ()


@pytest.mark.parametrize("has_children", [False, True])
def test_a_job_that_has_read_a_result_fails_only_if_it_would_repeat_children(old, has_children):
    add_live_task(old, "job", "pending", run={"available_at": EARLIER})
    result = {"checkpoint_name": "result of other", "kind": "result", "state": "1", "updated_at": EARLIER}
    insert(old, "checkpoints", task_id="job", owner_run_id="job-1", **result)
    if has_children:
        add_live_task(
            old, "kid", "pending", run={"available_at": EARLIER}, parent_id="job", parent_step="kid"
        )
    with upgraded(old) as engine:
        assert engine.get_task("job").state == ("failed" if has_children else "pending")


def test_a_dry_run_reports_the_jobs_that_the_upgrade_would_fail(old):
    app = Dura(old)
    before = replay_tasks(app, str(old))
    add_live_task(old, "job", "sleeping", run=asleep("dura.ended:other"))
    add_wait(old, "job", "other")
    after = replay_tasks(app, str(old))
    [finding] = [each for each in after.findings if each.task_name == "job"]
    assert "would be failed by the upgrade" in finding.message
    assert (after.unsafe, after.failed) == (before.unsafe + 1, before.failed)


def test_a_schedule_gets_its_default(old):
    before = [
        json.loads(value)["missed"]
        for (value,) in rows(old, "SELECT value FROM dura_schedules ORDER BY name")
    ]
    with upgraded(old):
        after = [
            json.loads(value)["missed"]
            for (value,) in rows(old, "SELECT value FROM dura_schedules ORDER BY name")
        ]
    assert None in before
    assert after == [each or "once" for each in before]


def test_the_parameters_of_a_schedule_stay_as_they_are(old):
    read = "SELECT value FROM dura_schedules WHERE name = 'stocktaking'"
    [(value,)] = rows(old, read)
    value = value.replace('"missed": null', '"missed": "all"').replace(
        '"params": {}', '"params": {"missed": null}'
    )
    with plain(old) as store:
        store.execute("UPDATE dura_schedules SET value = ? WHERE name = 'stocktaking'", (value,))
    with upgraded(old):
        assert rows(old, read) == [(value,)]
