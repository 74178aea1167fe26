"""The pytest plugin of `mutate.py`: runs the chosen tests, and logs the lines that each passed test has executed.

Programs that a test starts are not watched.
"""

import json
import sys
import time
from pathlib import Path

import pytest

_reached, _outcomes = set(), set()


def pytest_addoption(parser):
    parser.addoption("--passed-log", type=Path, help="append a line of JSON for each test that passes")
    parser.addoption("--watch", action="append", default=[], help="log the executed lines of this file")
    parser.addoption("--chosen", type=Path, help="run only the tests in this JSON list, in its order")


def pytest_configure(config):
    watched = {str(config.rootpath / file): file for file in config.option.watch}

    def note_line(code, line):
        if code.co_filename not in watched:
            return sys.monitoring.DISABLE
        return _reached.add((watched[code.co_filename], line))

    if watched:
        tool, event = sys.monitoring.COVERAGE_ID, sys.monitoring.events.LINE
        sys.monitoring.use_tool_id(tool, "mutants")
        sys.monitoring.register_callback(tool, event, note_line)
        sys.monitoring.set_events(tool, event)
        config.add_cleanup(lambda: sys.monitoring.free_tool_id(tool))


@pytest.hookimpl(trylast=True)
def pytest_collection_modifyitems(config, items):
    items[:] = [item for item in items if not item.get_closest_marker("slow")]
    if config.option.chosen:
        by_name = {item.nodeid: item for item in items}
        items[:] = [
            by_name[name] for name in json.loads(config.option.chosen.read_bytes()) if name in by_name
        ]


@pytest.hookimpl(wrapper=True)
def pytest_runtest_protocol(item):
    _reached.clear()
    _outcomes.clear()
    began = time.monotonic()
    result = yield
    if _outcomes == {"passed"}:
        record = {"name": item.nodeid, "seconds": time.monotonic() - began, "lines": list(_reached)}
        # One unbuffered write keeps the lines of parallel processes apart.
        with item.config.option.passed_log.open("ab", buffering=0) as log:
            log.write(f"{json.dumps(record)}\n".encode())
    return result


def pytest_runtest_logreport(report):
    _outcomes.add(report.outcome)
