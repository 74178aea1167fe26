"""The backend for Django on a server. Settings are global, so each case of `database_program.py` has a process of its own."""

import json
import subprocess
import sys
from pathlib import Path

import pytest

from support.postgres.server import LocalServer
from support.stores.stores import own_connection

pytestmark = pytest.mark.server

PROGRAM = Path(__file__).with_name("database_program.py")


@pytest.mark.parametrize("case", ["checks_of_a_server", "closed_connections", "rotated_login"])
def test_the_backend_follows_djangos_rules_for_a_server(server: LocalServer | None, case: str) -> None:
    if server is None:
        pytest.skip("needs --postgres")
    database = {"ENGINE": "django.db.backends.postgresql", "HOST": str(server.folder), "NAME": case}
    settings = json.dumps(database | {"USER": case, "OPTIONS": {"assume_role": f"{case} owner"}})
    with own_connection(server.url, autocommit=True) as admin:
        admin.execute(f'CREATE ROLE "{case} owner"')
        admin.execute(f'CREATE DATABASE {case} OWNER "{case} owner"')
        for login in (case, f"{case}_next"):
            admin.execute(f'CREATE ROLE {login} LOGIN NOINHERIT IN ROLE "{case} owner"')
    subprocess.run([sys.executable, "-B", PROGRAM, case, settings], timeout=300, check=True)
