"""A sandbox follows the transactions of Django's test databases: in memory, in a file, and on a server."""

import os
import shutil
import subprocess
import sys
from pathlib import Path
from typing import Any

from support.postgres.server import LocalServer


def test_a_projects_tests_pass(server: LocalServer | None, tmp_path: Path) -> None:
    sqlite = {"ENGINE": "django.db.backends.sqlite3", "NAME": "site.db"}
    databases: dict[str, Any] = {"default": sqlite, "file": sqlite | {"TEST": {"NAME": "test.db"}}}
    if server is not None:
        postgres = {"ENGINE": "django.db.backends.postgresql", "NAME": "site", "CONN_MAX_AGE": None}
        databases = {"default": postgres | {"OPTIONS": {"conninfo": server.url}}}
    (tmp_path / "site_settings.py").write_text(f"DATABASES = {databases!r}")
    shutil.copy(Path(__file__).with_name("sandbox_cases.py"), tmp_path / "test_site.py")
    plugins = ["-p", "pytest_django.plugin", "-p", "dura.testing"]
    # Django ignores `close` for a database in memory, and Python warns of such connections.
    warnings = ["-Werror", "-Wignore:unclosed database:ResourceWarning"]
    done = subprocess.run(
        [sys.executable, "-m", "pytest", "-q", *warnings, "--ds=site_settings", *plugins],
        cwd=tmp_path,
        env=os.environ | {"PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1", "PYTEST_ADDOPTS": ""},
        capture_output=True,
        text=True,
        timeout=300,
        check=False,
    )
    assert done.returncode == 0, done.stdout + done.stderr
