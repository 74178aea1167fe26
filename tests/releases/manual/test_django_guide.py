"""The settings, the task and the test of the guide to Django work in a new project."""

import sys
from pathlib import Path

import pytest

from docs.support.pages import ENVIRONMENT
from releases.manual.manuals import manuals
from support.processes import forked

pytestmark = pytest.mark.slow

django = pytest.importorskip("django")

PAGE = "docs/howto/django.md"
manual = manuals(PAGE)

MODELS = """
from django.db import models


class Expense(models.Model):
    amount = models.PositiveIntegerField()
    status = models.CharField(max_length=20)
"""


def test_the_guide_s_test_passes_in_a_new_project(manual, tmp_path: Path) -> None:
    def python(*arguments: str) -> str:
        done = forked.run(
            [sys.executable, *arguments], cwd=tmp_path, env=ENVIRONMENT, capture_output=True, text=True, check=False, timeout=600
        )  # fmt: skip
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout + done.stderr

    python("-m", "django", "startproject", "office", ".")
    settings, *files = manual.blocks(PAGE, "python")
    with (tmp_path / "office" / "settings.py").open("a") as file:
        file.write(f'{settings.text}INSTALLED_APPS += ["expenses"]\n')
    (tmp_path / "expenses").mkdir()
    (tmp_path / "expenses" / "__init__.py").touch()
    (tmp_path / "expenses" / "models.py").write_text(MODELS)
    module = "django.tasks" if django.VERSION >= (6, 0) else "django_tasks"
    for block in files:
        assert block.saved_as
        (tmp_path / block.saved_as).write_text(block.text.replace("from django.tasks", f"from {module}"))

    assert "Ran 1 test" in python("manage.py", "test")
