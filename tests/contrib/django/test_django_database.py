"""The backend for Django on SQLite. Settings are global, so each case of `database_program.py` has a process of its own."""

import json
import subprocess
import sys
from pathlib import Path

import pytest

pytestmark = pytest.mark.slow

PROGRAM = Path(__file__).with_name("database_program.py")


@pytest.mark.parametrize(
    "case",
    [
        "refresh_beside_a_writer",
        "checks_of_a_file",
        "checkpoints",
        "testserver",
        "shell",
        "renamed_test_state",
        "private_names",
    ],
)
def test_the_backend_follows_djangos_rules_for_a_file(tmp_path: Path, case: str) -> None:
    options = {"transaction_mode": "IMMEDIATE"}
    database = {"ENGINE": "django.db.backends.sqlite3", "NAME": str(tmp_path / "site.db"), "OPTIONS": options}
    subprocess.run([sys.executable, "-B", PROGRAM, case, json.dumps(database)], timeout=300, check=True)
