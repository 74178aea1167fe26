"""Cases about the database of a Django project: `python database_program.py CASE SETTINGS`, with the database's settings as JSON."""

import asyncio
import json
import sqlite3
import sys
from contextlib import closing, redirect_stdout, suppress
from dataclasses import fields
from io import StringIO
from pathlib import Path
from threading import current_thread
from typing import Protocol
from unittest import TestCase, TestResult, TestSuite, mock

import django
from django.conf import settings
from django.core.management import call_command
from django.core.signals import request_finished, request_started
from django.db import DatabaseError, connection, connections, transaction

from dura import StoreError

DATABASE = json.loads(sys.argv[2])
settings.configure(
    DATABASES={"default": DATABASE, "jobs": DATABASE.copy()},
    INSTALLED_APPS=["dura.contrib.django"],
    TASKS={"default": {"BACKEND": "dura.contrib.django.DuraBackend"}},
)
django.setup()

from dura.contrib.django import DuraBackend, get_app  # noqa: E402 - it reads the settings
from dura.contrib.django.framework import base  # noqa: E402


@base.task
def idle():
    pass


def checked(database="default", **changes):
    with mock.patch.dict(connections[database].settings_dict, changes):
        found = DuraBackend("default", {"OPTIONS": {"database": database}}).check()
        return [(each.id, each.is_serious(django.core.checks.WARNING)) for each in found]


def refresh_beside_a_writer():
    result = idle.enqueue()
    get_app().engine.close()
    get_app().use(None)  # As in a process that has not opened the store yet.
    with closing(sqlite3.connect(DATABASE["NAME"])) as other:
        other.execute("BEGIN IMMEDIATE")
        result.refresh()
    assert result.status == "READY"


def checks_of_a_file():
    assert checked() == []
    assert checked("jobs") == [("dura.I001", False)]


def checkpoints():
    for version, alias, expected in [
        ((3, 51, 2), "default", 0),
        ((3, 51, 2), "jobs", 0),
        ((3, 51, 3), "default", 1000),
    ]:
        with (
            mock.patch.object(sqlite3, "sqlite_version_info", version),
            closing(connections[alias]) as own,
        ):
            assert own.cursor().execute("PRAGMA wal_autocheckpoint").fetchall() == [(expected,)]
    with mock.patch.dict(connections["jobs"].settings_dict, NAME=f"{DATABASE['NAME']}.other"):
        assert connections["jobs"].cursor().execute("PRAGMA wal_autocheckpoint").fetchall() == [(1000,)]


def testserver():
    from django.core.management.commands import testserver as command

    def serve(name, *_, **__):
        if name == "runserver":
            with transaction.atomic():
                idle.enqueue().refresh()
            call_command("check")

    with mock.patch.object(command, "call_command", serve), TestCase().assertLogs("dura") as logged:
        call_command("testserver", "fixture", interactive=False)
    assert "temporary store" in logged.output[0]
    assert not Path(DATABASE["NAME"]).exists()


def shell():
    from django.test.utils import setup_test_environment, teardown_test_environment

    setup_test_environment()
    with TestCase().assertLogs("dura") as logged:
        idle.enqueue()
        idle.enqueue()
    [message] = logged.output
    assert get_app().path in message
    teardown_test_environment()
    assert get_app().engine.db_path == DATABASE["NAME"]


def renamed_test_state():
    from django.core import mail
    from django.test import utils

    mail.get_connection("django.core.mail.backends.locmem.EmailBackend")  # It makes an outbox.
    assert get_app().engine.db_path == DATABASE["NAME"]
    utils.setup_test_environment()
    state = utils._TestState
    state.renamed = state.saved_data
    del state.saved_data
    assert get_app().engine.db_path != DATABASE["NAME"]
    del utils._TestState
    assert get_app().engine.db_path != DATABASE["NAME"]
    utils._TestState, state.saved_data = state, state.renamed
    utils.teardown_test_environment()
    del utils._TestState
    assert get_app().engine.db_path == DATABASE["NAME"]


def private_names():
    """Those that dura looks up with a default, or sets. It would not notice by itself if they changed."""
    from asgiref.sync import SyncToAsync
    from django import test

    from dura.contrib.django.framework import base

    class Case(test.TestCase):
        def runTest(self):  # noqa: N802
            with transaction.atomic():
                assert [block._from_testcase for block in connection.atomic_blocks] == [True, True, False]
                transaction.set_rollback(True)
                assert (connection.in_atomic_block, connection.needs_rollback) == (True, True)

    assert TestSuite([Case()]).run(result := TestResult()).wasSuccessful(), result.errors + result.failures
    with suppress(DatabaseError), connection.cursor() as cursor:
        cursor.execute("no statement")
    assert (connection.errors_occurred, connection.allow_thread_sharing) == (True, False)
    for name in (
        "ensure_connection",
        "close_if_health_check_failed",
        "close_if_unusable_or_obsolete",
        "is_usable",
    ):
        assert callable(getattr(connection, name))
    assert "_return_value" in {field.name for field in fields(base.TaskResult)}
    assert not SyncToAsync.single_thread_executor._threads
    assert {asyncio.run(SyncToAsync(current_thread)())} == SyncToAsync.single_thread_executor._threads
    assert Protocol._is_protocol


def checks_of_a_server():
    levels = connection.Database.IsolationLevel
    assert checked(OPTIONS={"isolation_level": levels.READ_COMMITTED}) == []
    for options in (
        {"isolation_level": levels.REPEATABLE_READ},
        {"options": "-c default_transaction_isolation=serializable"},
    ):
        assert checked(OPTIONS=options) == [("dura.I002", False)]
        assert checked(OPTIONS=options, ATOMIC_REQUESTS=True) == [("dura.W003", True)]


def as_admin(*statements):
    with connection.Database.connect(
        host=DATABASE["HOST"], user="dura", dbname="postgres", autocommit=True
    ) as admin:
        for statement in statements:
            admin.execute(statement)


def end_sessions(user):
    as_admin(f"SELECT pg_terminate_backend(pid, 60000) FROM pg_stat_activity WHERE usename = '{user}'")


def closed_connections():
    for checks_health in (True, False):
        connection.close()
        connection.settings_dict.update(CONN_MAX_AGE=None, CONN_HEALTH_CHECKS=checks_health)
        idle.enqueue()
        end_sessions(DATABASE["USER"])
        request_started.send(None)
        with suppress(
            *[] if checks_health else [StoreError]
        ):  # Without the check, Django also loses one request.
            idle.enqueue()
        request_finished.send(None)
        connection.cursor().execute("SELECT 1")


def rotated_login():
    app, old, wrapper = get_app(), DATABASE["USER"], type(connections["default"])
    usual = wrapper.get_connection_params
    with app.workers(1):
        idle.dura.spawn().result(60)
        connection.close()
        wrapper.get_connection_params = lambda self: usual(self) | {"user": f"{old}_next"}
        as_admin(f"ALTER ROLE {old} NOLOGIN")
        end_sessions(old)
        result = idle.enqueue()
        idle.dura.handle(result.id).result(60)
    with redirect_stdout(StringIO()) as printed:
        call_command("dura", "tasks", "--json")
    assert result.id in printed.getvalue()


if __name__ == "__main__":
    globals()[sys.argv[1]]()
