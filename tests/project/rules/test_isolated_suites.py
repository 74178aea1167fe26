"""With `dura_isolate`, a suite leaves the real store alone."""

import subprocess
import sys
from contextlib import closing

import pytest

from dura import DurableEngine

pytestmark = [pytest.mark.server, pytest.mark.slow]

CLIENT = """
import asyncio
import pytest
from anyio.from_thread import start_blocking_portal

@pytest.fixture(scope="session")
def server_loop():
    with start_blocking_portal() as portal, portal.wrap_async_context_manager(app.aworkers()):
        yield id(portal.call(asyncio.get_running_loop))
"""

SHOP = """
from dura import Dura

app = Dura("real.db")

@app.task
async def mail() -> int:
    return id(asyncio.get_running_loop())
"""

ISOLATED = """
@pytest.fixture(scope="session")
def seeded():
    mail.spawn()
    yield
    mail.spawn()

@pytest.mark.parametrize("turn", [1, 2])
def test_it(server_loop, turn):
    assert mail.spawn().result() == server_loop
    assert app.engine.task_counts_by_state() == {"completed": 1}
"""

SETTINGS = """
SECRET_KEY = "test"
INSTALLED_APPS = ["django.contrib.contenttypes", "django.contrib.auth", "dura.contrib.django"]
DATABASES = {"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": "real.db"}}
TASKS = {"default": {"BACKEND": "dura.contrib.django.DuraBackend"}}
"""

DJANGO = """
from django.contrib.auth.models import Group
from django.test import TestCase
from dura.contrib.django import get_app

app = get_app()

@app.task(attempts=1)
async def mail() -> list[int]:
    return [await Group.objects.acount(), id(asyncio.get_running_loop())]

def test_it(db, server_loop):
    Group.objects.create(name="not committed")
    assert mail.spawn().result() == [1, server_loop]

class TestWithData(TestCase):
    @classmethod
    def setUpTestData(cls):
        mail.spawn()

    def test_it(self):
        assert mail.spawn().result()[0] == 0
        assert app.engine.task_counts_by_state() == {"completed": 1}
"""


def run_pytest(folder, tests, *options):
    (folder / "test_it.py").write_text(CLIENT + tests)
    done = subprocess.run(
        [sys.executable, "-m", "pytest", "-q", "--disable-plugin-autoload", "-p", "dura", *options],
        cwd=folder, capture_output=True, text=True, check=False,
    )  # fmt: skip
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


@pytest.fixture
def project(tmp_path):
    """A folder whose real store has a waiting task, which must stay as it is."""
    with closing(DurableEngine(tmp_path / "real.db")) as real:
        task_id = real.spawn_task(name="mail", params={}).task_id
        before = real.get_task(task_id)
        yield tmp_path
        assert real.get_task(task_id) == before
        assert real.task_counts_by_state() == {"pending": 1}


def test_fixtures_of_every_scope_get_a_sandbox(project):
    (project / "pyproject.toml").write_text('[tool.pytest]\ndura_isolate = true\nusefixtures = ["seeded"]\n')
    assert "2 passed" in run_pytest(project, SHOP + ISOLATED)


def test_with_pytest_django_under_xdist(project):
    pytest.importorskip("pytest_django")
    (project / "settings.py").write_text(SETTINGS)
    (project / "pytest.ini").write_text("[pytest]\ndura_isolate = true\nDJANGO_SETTINGS_MODULE = settings\n")
    assert "2 passed" in run_pytest(project, DJANGO, "-p", "django", "-p", "xdist", "-n", "1")


def test_outer_sandbox_lets_django_drop_its_test_database(tmp_path, server):
    if server is None:
        pytest.skip("only a server refuses to drop a database that is in use")
    from psycopg.conninfo import conninfo_to_dict

    options = conninfo_to_dict(server.url)
    database = {
        "ENGINE": "django.db.backends.postgresql",
        "NAME": options.pop("dbname"),
        "OPTIONS": options,
        "TEST": {"NAME": "test_isolated_suite"},
    }
    (tmp_path / "settings.py").write_text(f"{SETTINGS}DATABASES['default'] = {database}\n")
    output = run_pytest(tmp_path, DJANGO, "-p", "django", "--ds", "settings", "-o", "dura_isolate=true")
    assert "teardown test databases" not in output
