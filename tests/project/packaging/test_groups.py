"""Without a dependency group, pytest says what to install."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from support.runner.needs import require_group

ROOT = Path(__file__).parents[3]


def run_without(module, *arguments):
    program = f"import sys, pytest; sys.modules[{module!r}] = None; sys.exit(pytest.main())"
    return subprocess.run(
        [sys.executable, "-c", program, "-p", "no:cacheprovider", "--collect-only", *arguments],
        cwd=ROOT, env=os.environ | {"PYTEST_ADDOPTS": ""}, capture_output=True, text=True, check=False,
    )  # fmt: skip


def test_a_missing_plugin_is_named_with_its_group():
    done = run_without("xdist")
    assert done.returncode == pytest.ExitCode.USAGE_ERROR
    assert "cannot find xdist" in done.stderr
    assert "--group test" in done.stderr


def test_a_file_that_lacks_a_module_fails_with_advice(tmp_path):
    (file := tmp_path / "test_it.py").write_text("import django")
    done = run_without("django", "-c", "pyproject.toml", f"--confcutdir={tmp_path}", str(file))
    assert done.returncode == pytest.ExitCode.INTERRUPTED
    assert "--group test" in done.stdout


@pytest.mark.parametrize(("setting", "outcome"), [("", pytest.skip), ("required", pytest.fail)])
def test_a_missing_group_skips_a_test_unless_groups_are_required(setting, outcome, monkeypatch):
    monkeypatch.setenv("DURA_TEST_NEEDS", setting)
    with pytest.raises((pytest.skip.Exception, pytest.fail.Exception)) as raised:
        require_group("agents", "pytest", "no_such_module")
    assert raised.type is outcome.Exception
    raised.match("cannot find no_such_module. .* --group agents")
