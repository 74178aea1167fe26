"""The fixture `dura_sandbox` needs no set-up, and the earlier ways to get it still work."""

import subprocess
import sys

import pytest

pytestmark = pytest.mark.slow

USES_THE_FIXTURE = """
from dura import Dura

app = Dura("never-opened.db")

@app.task
def double(number: int) -> int:
    return 2 * number

def test_double(dura_sandbox):
    doubled = double.spawn(21)
    dura_sandbox.drain()
    assert doubled.result() == 42
"""


def run_pytest(folder, test):
    (folder / "test_it.py").write_text(test)
    options = ["-q", "-W", "error", "--disable-plugin-autoload", "-p", "dura"]
    done = subprocess.run(
        [sys.executable, "-m", "pytest", *options],
        cwd=folder,
        capture_output=True,
        text=True,
        timeout=120,
        check=False,
    )
    assert done.returncode == 0, done.stdout + done.stderr
    assert not (folder / "never-opened.db").exists()


@pytest.mark.parametrize(
    "set_up", ["", 'pytest_plugins = ["dura.testing"]', "from dura.testing import dura_sandbox"]
)
def test_the_fixture_is_there(set_up, tmp_path):
    (tmp_path / "conftest.py").write_text(set_up)
    run_pytest(tmp_path, USES_THE_FIXTURE)


def test_other_tests_do_not_load_the_engine(tmp_path):
    run_pytest(
        tmp_path,
        "import sys\ndef test_it():\n    assert 'dura.pytest_plugin' in sys.modules and 'dura.engine' not in sys.modules\n",
    )
