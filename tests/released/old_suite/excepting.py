"""A plugin for pytest: the tests in exceptions.toml may fail, and an exception that none of them needs is an error."""

from __future__ import annotations

import json
from pathlib import Path

import pytest


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--report-unused", action="store_true", help="fail if an exception was not needed")


def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    exceptions = _exceptions()
    for item in items:
        for name in exceptions.keys() & _names_of(item.nodeid):
            item.add_marker(pytest.mark.xfail(reason=exceptions[name], strict=False))


def pytest_sessionfinish(session: pytest.Session) -> None:
    if hasattr(session.config, "workerinput") or not session.config.getoption("--report-unused"):
        return
    reporter = session.config.pluginmanager.get_plugin("terminalreporter")
    needed = {name for report in reporter.stats.get("xfailed", ()) for name in _names_of(report.nodeid)}
    for name in sorted(_exceptions().keys() - needed):
        reporter.write_line(f"\nNo test that fails matches {name}. Remove it from exceptions.toml.", red=True)
        session.exitstatus = session.exitstatus or pytest.ExitCode.TESTS_FAILED


def _exceptions() -> dict[str, str]:
    """The table of one release in exceptions.toml, which run.py puts beside its copy of this file."""
    return json.loads(Path(__file__).with_name("exceptions.json").read_text("utf-8"))


def _names_of(test: str) -> set[str]:
    """An exception names one case of a test, or the test with all its cases."""
    return {test, test.partition("[")[0]}
