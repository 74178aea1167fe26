"""Requests that start the same job in `atomic`. It runs in `manage.py shell`, after `migrate`."""

from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

from django.db import connection, transaction

from dura.contrib.django import get_app


@get_app().task
def sync() -> None: ...


def press(rolls_back):
    with closing(connection), transaction.atomic():
        handle = sync.options(key="sync", new_if_ended=True).spawn()
        assert sync.handle(key="sync").task_id == handle.task_id
        transaction.set_rollback(rolls_back)
    return handle


with ThreadPoolExecutor(4) as pool:
    for _ in range(3):
        _, *kept = pool.map(press, [True, False, False, False])
        [new] = [each for each in kept if each.created]
        assert {each.task_id for each in kept} == {new.task_id}
        new.cancel()
        assert press(rolls_back=True).created
        assert sync.handle(key="sync").task_id == new.task_id
