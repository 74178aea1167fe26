"""Django's connections on the threads of a pool. Its settings are global, so the programs run in processes of their own."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from support.postgres.server import LocalServer

pytestmark = pytest.mark.server

HERE = Path(__file__).parent


def run(*arguments: str | Path) -> None:
    paths = os.pathsep.join(filter(None, [str(HERE.parents[1]), os.environ.get("PYTHONPATH")]))
    done = subprocess.run(
        [sys.executable, "-B", *arguments],
        env=os.environ | {"PYTHONPATH": paths},
        capture_output=True,
        text=True,
        timeout=300,
        check=False,
    )
    assert done.returncode == 0, done.stderr
    assert "could not refresh or close" not in done.stderr


@pytest.mark.parametrize("age", ["0", "None"])
def test_connections_are_renewed_and_bounded_on_every_thread(
    server: LocalServer | None, tmp_path: Path, age: str
) -> None:
    if server is None:
        pytest.skip("needs --postgres")
    run(HERE / "connections_program.py", server.url, tmp_path / "store.db", age)


def test_django_is_neither_imported_nor_configured() -> None:
    program = """
import os, sys
from dura.workers.django_connections import close, renew, renew_for_async
renew(), close(), renew_for_async()
assert not {"django", "asgiref", "asyncio"} & set(sys.modules)
os.environ["DJANGO_SETTINGS_MODULE"] = "string"
import django.db
renew(), close(), renew_for_async()
assert not django.conf.settings.configured
"""
    run("-c", program)
