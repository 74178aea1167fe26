"""What operators see of the warning `undo_left`, and how they end it."""

import json
import re
import time
from contextlib import closing
from datetime import timedelta

import pytest

from dura import Dura, Monitor
from dura.cli import main
from dura.monitor.problems.failed_tasks import discrepancy_problems
from dura.records import Want
from support.processes.shells import split
from support.scenarios.left_undo import drain, order_with_undo_left

both_states = pytest.mark.parametrize("state", ["cancelled", "failed"])


@pytest.fixture
def app(path):
    app = Dura(path)
    with closing(app.engine):
        yield app


def lasting(app):
    later = app.engine.now() + timedelta(days=2)
    with Monitor(app.engine.database.address, clock=lambda: later) as monitor:
        return list(discrepancy_problems(monitor.snapshot(Want(other_arguments=True)), later))


@both_states
def test_it_warns_until_its_advice_is_followed(app, capsys, state):
    order_with_undo_left(app, state)
    [problem] = lasting(app)
    assert (problem.severity, problem.tasks) == ("warning", 1)
    for line in re.findall("`dura ([^`]+)`", problem.advice):
        assert main(split(line)) == 0
        said = "".join(capsys.readouterr())
        assert {"refund", "release"} <= set(re.findall(r"\w+", said))
    assert ("`undo_left` warning for 1 task" in said, lasting(app)) == (True, [])


def test_status_and_metrics_warn_and_the_store_is_sound(app, path, capsys):
    order_with_undo_left(app)
    main(["status", str(path), "--json"])
    assert [each["severity"] for each in json.loads(capsys.readouterr().out)["problems"]] == ["warning"]
    main(["metrics", str(path)])
    assert re.search(r"other_arguments.*warning.* 1", capsys.readouterr().out)
    assert main(["check", str(path)]) == 0


def test_a_filter_says_that_it_ends_the_warning_of_a_failed_task(app, path, capsys):
    order_with_undo_left(app, "failed")
    assert (main(["acknowledge", str(path), "--filter", "name:order"]), lasting(app)) == (0, [])
    assert "`undo_left` warning for 1 task" in capsys.readouterr().err


def test_it_outlasts_a_rerun(app):
    task_id = order_with_undo_left(app, "failed")
    app.engine.rerun_task(task_id)
    assert [each.task_id for each in lasting(app)] == [task_id]


@both_states
def test_it_outlasts_a_requeue(app, caplog, state):
    task_id = order_with_undo_left(app, state)
    app.engine.requeue_task(task_id, allow="*")
    drain(app)
    assert [each.task_id for each in lasting(app)] == [task_id]
    assert app.engine.acknowledge_task(task_id)
    assert "`undo_left`, and dura will not run these undo steps: 'refund', 'release'" in caplog.text


def test_it_is_removed_with_its_task(app):
    order_with_undo_left(app)
    # The cutoff must be later than the end of the task, also on the clock of a server.
    cutoff = app.engine.now() + timedelta(milliseconds=100)
    while app.engine.now() < cutoff:
        time.sleep(0.01)
    app.engine.cleanup(before=app.engine.now())
    assert (lasting(app), app.engine.check()) == ([], ())
