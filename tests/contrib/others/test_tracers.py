"""Programs under `opentelemetry-instrument`, which wraps SQLite's connections and adds a log handler."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from db.sqlite.schema.earlier_formats import take_back
from dura import DurableEngine
from simulations.pool_modes.catalog import DJANGO, FILES, NO_EXPORT

pytestmark = [pytest.mark.slow, pytest.mark.posix(reason="`opentelemetry-instrument` replaces its process")]


def run_traced(folder: Path, program: str, *arguments: str, **env: str) -> subprocess.CompletedProcess[str]:
    """Write the program to `shop.py`, and run Python with these arguments."""
    (folder / "shop.py").write_text(program)
    command = [Path(sys.executable).with_name("opentelemetry-instrument"), sys.executable, *arguments]
    done = subprocess.run(
        command, cwd=folder, env=os.environ | env | NO_EXPORT, capture_output=True, text=True, timeout=240
    )
    assert done.returncode == 0, done.stdout + done.stderr
    return done


ENQUEUING = """
import django
django.setup()
from django.db import connection, transaction
from unittest import TestCase
from dura import TransactionError
from dura.contrib.django import get_app
from dura.contrib.django.framework import base

@base.task
def remind(): ...

remind.enqueue()
for rolls_back in (False, True):
    with transaction.atomic():
        remind.enqueue()
        transaction.set_rollback(rolls_back)
    assert sum(get_app().engine.task_counts_by_state().values()) == 2
assert connection.connection.__wrapped__
connection.cursor().execute("CREATE TABLE orders (id)")
with transaction.atomic(), TestCase().assertRaises(TransactionError):  # It would wait for its own lock.
    get_app().engine.set_state(namespace="counts", key="visits", value=1)
"""


def test_django_enqueues_inside_atomic(tmp_path):
    (tmp_path / "office").mkdir()
    (tmp_path / "settings.py").write_text(FILES["settings.py"])
    run_traced(tmp_path, ENQUEUING, "-c", "import shop", STORE=str(tmp_path / "shop.db"), **DJANGO)


COPYING = """
import sqlite3
from dura.cli import main
from dura.db.sqlite.schema.upgraded_copy import PrivateCopy

PrivateCopy("shop.db", now=None).take_file(source := sqlite3.connect("shop.db"))
source.close()
raise SystemExit(main(["upgrade", "shop.db", "--backup", "copy.db"]))
"""


def test_an_older_store_is_copied_for_reading_and_before_an_upgrade(tmp_path):
    DurableEngine(tmp_path / "shop.db").close()
    take_back(tmp_path / "shop.db", 17)
    run_traced(tmp_path, COPYING, "shop.py")
    assert (tmp_path / "copy.db").stat().st_size


WORKING = """
import sqlite3
from opentelemetry import trace
from opentelemetry.sdk.trace.export import SimpleSpanProcessor
from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter
from dura import Dura

own = sqlite3.connect(":memory:")
assert own.__wrapped__
# OpenTelemetry traces only cursors. Datadog also traces this shortcut.
type(own).execute = lambda self, *args: self.cursor().execute(*args)
app = Dura("shop.db")

@app.task
def mail(): ...

with app.workers(1):
    trace.get_tracer_provider().add_span_processor(SimpleSpanProcessor(spans := InMemorySpanExporter()))
    mail.spawn().result(200)
own.execute("SELECT 1")
print(*(span.name for span in spans.get_finished_spans()))
"""


def test_only_the_statements_of_the_application_are_traced(tmp_path):
    assert run_traced(tmp_path, WORKING, "shop.py").stdout.split() == ["SELECT"]


LOGGING = """
import logging, os, signal
from dura import Dura

os.environ.setdefault("COMMAND_PID", str(os.getpid()))
assert "opentelemetry" in type(logging.root.handlers[0]).__module__
if os.environ["OWN_HANDLER"]:
    logging.root.addHandler(logging.StreamHandler())
app = Dura("shop.db")

@app.task
def mail():
    logging.getLogger("shop").warning("no such mailbox")
    os.kill(int(os.environ["COMMAND_PID"]), signal.SIGTERM)

mail.options(key="one").spawn()
"""


@pytest.mark.parametrize(("flags", "own_handler"), [(["--supervise"], ""), ([], "yes")])
def test_a_worker_prints_each_line_once(tmp_path, flags, own_handler):
    done = run_traced(tmp_path, LOGGING, "-m", "dura", "worker", "shop:app", *flags, OWN_HANDLER=own_handler)
    assert done.stderr.count("no such mailbox") == 1
