"""Django's tasks: their arguments, their two packages, their options in the settings, Sentry, and a sandbox in immediate mode."""

import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

pytestmark = pytest.mark.slow

SETTINGS = """
SECRET_KEY = "test"
INSTALLED_APPS = ["django.contrib.contenttypes", "django.contrib.auth", "dura.contrib.django"]
DATABASES = {"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": "site.db"}}
TASKS = {
    "default": {"BACKEND": "dura.contrib.django.DuraBackend"},
    "watched": {"BACKEND": "dura.contrib.django.DuraBackend", "OPTIONS": {"path": "watched.db"}},
}
"""


@pytest.mark.parametrize("cases", ["django_task_cases.py", "django_package_cases.py"])
def test_a_projects_tests_pass(tmp_path: Path, cases: str) -> None:
    (tmp_path / "site_settings.py").write_text(SETTINGS)
    shutil.copy(Path(__file__).with_name(cases), tmp_path / "site_tests.py")
    plugins = ["-p", "pytest_django.plugin", "-p", "dura.testing"]
    # Django ignores `close` for a database in memory, and Python warns of such connections.
    warnings = ["-Werror", "-Wignore:unclosed database:ResourceWarning"]
    done = subprocess.run(
        [sys.executable, "-m", "pytest", "-q", *warnings, "--ds=site_settings", *plugins, "site_tests.py"],
        cwd=tmp_path,
        env=os.environ | {"PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1", "PYTEST_ADDOPTS": ""},
        capture_output=True,
        text=True,
        timeout=300,
        check=False,
    )
    assert done.returncode == 0, done.stdout + done.stderr
