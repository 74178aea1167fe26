"""Runs in `manage.py shell`, after `migrate`."""

from datetime import datetime, timedelta
from queue import SimpleQueue
from time import sleep

import pytest
from django.core.checks import run_checks
from django.db import transaction
from django.test import override_settings
from django.utils import timezone
from shop import tasks
from shop.models import Note

from dura import Monitor
from dura.contrib.django import DuraBackend, get_app
from dura.contrib.django.framework import exceptions, signals, task_backends
from dura.records import Want

# The first use of the store is inside a transaction that has written.
with transaction.atomic():
    Note.objects.create(text="kept")
    kept = tasks.count.enqueue()
    kept.refresh()
    assert kept.status == "READY"
    with transaction.atomic():
        dropped = tasks.write.enqueue("dropped")
        transaction.set_rollback(True)
    with pytest.raises(exceptions.TaskResultDoesNotExist):
        dropped.refresh()

app, finished, started = get_app(), SimpleQueue(), []


def note_start(task_result, **_):
    started.append((task_result.id, task_result.status, Note.objects.count()))


def note_end(task_result, **_):
    with Monitor(app.path) as monitor:  # It sees only what is committed.
        finished.put(
            (
                task_result.id,
                (task_result.status, monitor.snapshot(Want(task_id=task_result.id)).task.task.state),
            )
        )


signals.task_started.connect(note_start)
signals.task_finished.connect(note_end)
large, failed = tasks.echo.enqueue("x" * 300_000), tasks.fail.enqueue()
with app.workers(1):
    assert dict(finished.get(timeout=60) for _ in range(3)) == {
        kept.id: ("SUCCESSFUL", "completed"),
        large.id: ("SUCCESSFUL", "completed"),
        failed.id: ("FAILED", "failed"),
    }
assert sorted(started) == sorted((each.id, "RUNNING", 1) for each in (kept, large, failed))
assert tasks.count.get_result(kept.id).return_value == 1
large = tasks.echo.get_result(large.id)
assert large.args == large.return_value[:1] == ["x" * 300_000]
failed.refresh()
assert [error.exception_class for error in failed.errors] == [tasks.OutOfStockError]
assert all(failed.worker_ids)

with override_settings(USE_TZ=False):
    later = tasks.echo.using(run_after=timezone.now() + timedelta(days=1)).enqueue()
    assert later.enqueued_at.tzinfo is None
    assert app.info(later.id).available_at.timestamp() >= datetime.timestamp(later.task.run_after)

assert "shop.tasks.echo" in get_app("apart").tasks  # So its workers know it.
with transaction.atomic():
    apart = tasks.echo.using(backend="apart").enqueue()
    transaction.set_rollback(True)
apart.refresh()
assert get_app("apart").engine.db_path.endswith("own.db")

assert get_app("apart").retention == timedelta(days=30)
assert get_app("apart").failure_retention == timedelta(days=90)

asking = tasks.review.dura.spawn("draft")
with app.workers(1):
    while not app.engine.open_questions():  # The test that runs this has a timeout.
        sleep(0.01)
app.add_schedule("old", "1d", tasks.echo)
for rolled_back in (True, False):
    with transaction.atomic():
        Note.objects.create(text="takes the lock")
        app.add_schedule("new", "1d", tasks.echo)
        assert app.remove_schedule("old")
        app.answer(asking, True)
        app.emit("paid")
        keyed = tasks.echo.dura.options(key="once").spawn()
        assert keyed.created
        keyed.cancel()
        transaction.set_rollback(rolled_back)
    assert [each.name for each in app.added_schedules()] == ["old" if rolled_back else "new"]
    assert bool(app.engine.open_questions()) == rolled_back
assert keyed.status() == "cancelled"

with override_settings(
    TASKS={"default": {"BACKEND": "dura.contrib.django.DuraBackend", "OPTIONS": {"retention": 30}}}
):
    assert [each.id for each in run_checks()] == ["dura.E001"]
assert list(task_backends["default"].check()) == []
for options in ({"paht": "x"}, {"database": "other"}, {"database": "default", "path": "x"}, {"path": None}):
    assert [each.id for each in DuraBackend("default", {"OPTIONS": options}).check()] == ["dura.E001"]
