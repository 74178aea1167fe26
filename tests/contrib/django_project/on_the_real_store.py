"""Runs in `manage.py shell`, after `migrate`."""

from datetime import datetime, timedelta
from queue import SimpleQueue

import pytest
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

assert list(task_backends["default"].check()) == []
for options in ({"paht": "x"}, {"database": "other"}, {"database": "default", "path": "x"}, {"path": None}):
    assert [each.id for each in DuraBackend("default", {"OPTIONS": options}).check()] == ["dura.E001"]
