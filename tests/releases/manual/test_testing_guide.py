"""The set-ups that the guide to testing shows work for a whole suite."""

import subprocess
import sys

import pytest

from docs.support.pages import ENVIRONMENT
from releases.manual.manuals import manuals

pytestmark = pytest.mark.slow

TESTING, DJANGO_GUIDE = "docs/howto/testing.md", "docs/howto/django.md"
manual = manuals(TESTING, DJANGO_GUIDE)

PYTEST = """
import pytest
from dura import Dura

app, done = Dura("shop.db"), []

@app.task
def welcome(number: int) -> None:
    done.append(number)

@pytest.mark.parametrize("number", [1, 2])
def test_it(number):
    welcome.options(key="the same in both tests").spawn(number)
    assert done.pop() == number
"""

SETTINGS = """
SECRET_KEY = "test"
INSTALLED_APPS = ["django.contrib.contenttypes", "django.contrib.auth", "dura.contrib.django"]
DATABASES = {"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": "office.db"}}
TASKS = {"default": {"BACKEND": "dura.contrib.django.DuraBackend"}}
TEST_RUNNER = "office.runner.Runner"
"""

DJANGO = """
from django.contrib.auth.models import Group
from django.test import TestCase
from dura.contrib.django import get_app
from {module} import task

@task
def rename(pk):
    Group.objects.filter(pk=pk).update(name="renamed")

class Tests(TestCase):
    def test_first(self):
        result = rename.enqueue(Group.objects.create(name="new").pk)
        self.assertEqual((result.status, Group.objects.get().name), ("SUCCESSFUL", "renamed"))
        self.assertEqual(get_app().engine.task_counts_by_state(), dict(completed=1))

    test_second = test_first
"""


def run(folder, files, *arguments):
    for name, text in files.items():
        (folder / name).parent.mkdir(exist_ok=True)
        (folder / name).write_text(text)
    done = subprocess.run(
        [sys.executable, "-m", *arguments], cwd=folder, env=ENVIRONMENT, capture_output=True, text=True, check=False
    )  # fmt: skip
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout + done.stderr


def test_with_pytest(manual, tmp_path):
    files = {"conftest.py": manual.block_with(TESTING, "autouse"), "test_it.py": PYTEST}
    assert "2 passed" in run(
        tmp_path, files, "pytest", "--disable-plugin-autoload", "-p", "dura.pytest_plugin"
    )
    assert not (tmp_path / "shop.db").exists()


def test_async_recipes_work_one_after_the_other_with_asyncpg(manual, tmp_path, server):
    if server is None:
        pytest.skip("test_programs.py runs them with aiosqlite")
    saved = {block.saved_as: block.text for block in manual.blocks(TESTING)}
    stock = saved["stock.py"].replace(
        "sqlite+aiosqlite:///stock.db", server.url.replace("://", "+asyncpg://")
    )
    assert "asyncpg" in stock
    files = {
        "pytest.ini": saved["pytest.ini"],
        "stock.py": stock,
        "test_first.py": saved["test_stock.py"],
        "test_second.py": saved["test_stock.py"],
    }
    plugins = ("--disable-plugin-autoload", "-p", "dura.pytest_plugin", "-p", "pytest_asyncio.plugin")
    assert "4 passed" in run(tmp_path, files, "pytest", *plugins)


def test_with_django_s_runner(manual, tmp_path):
    module = "django.tasks" if pytest.importorskip("django").VERSION >= (6, 0) else "django_tasks"
    files = {
        "office/settings.py": SETTINGS,
        "office/runner.py": manual.saved_as(DJANGO_GUIDE, "office/runner.py"),
        "tests.py": DJANGO.format(module=module),
    }
    assert "Ran 2 tests" in run(tmp_path, files, "django", "test", "--settings", "office.settings")
