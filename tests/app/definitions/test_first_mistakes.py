"""The common mistakes of a newcomer explain themselves."""

import asyncio
import subprocess
import sys
from textwrap import dedent

import pytest

import dura
from dura import Context, EventTimeout, InvalidValue, Step


def job() -> None:
    pass


@pytest.mark.parametrize(
    ("options", "step", "warnings"),
    [
        ({"attempts": 1}, "pay", 1),
        ({"attempts": 1}, Step("pay"), 1),
        ({"attempts": 1}, Step("pay", attempts=1), 0),
        ({}, "pay", 0),
    ],
)
def test_task_that_loses_options_as_a_step_warns_once(app, caplog, options, step, warnings):
    charge = app.task(**options)(job)

    @app.task
    def order(ctx: Context) -> None:
        ctx.step(step, charge)

    order.spawn().result()
    order.spawn().result()
    assert caplog.text.count("as a plain function") == warnings
    assert caplog.text.count("do not apply: attempts.") == warnings


def test_number_of_retries_leads_to_attempts(app):
    with pytest.raises(InvalidValue, match="write attempts="):
        Step("pay", retry=3)


def test_task_belongs_to_the_module_that_declares_it(app):
    app.task(job)
    assert list(app.task_modules) == [__name__]


def test_aresult_without_workers_logs_one_hint(real, monkeypatch, caplog):
    monkeypatch.setattr("dura.app.client.wait_for_result._HINT_SECONDS", 0)
    monkeypatch.setattr("dura.app.client.wait_for_result._WORKER_CHECK_SECONDS", 600)
    handle = real.task(job).spawn()
    for _ in range(2):
        with pytest.raises(EventTimeout):
            asyncio.run(handle.aresult(0.001))
    assert caplog.text.count("no worker has taken task") == 1


@pytest.mark.parametrize(
    ("least", "delay", "is_named"), [(0, None, True), (0, "1h", False), (1, None, False)]
)
def test_long_timeout_says_that_no_worker_has_taken_a_due_task(real, monkeypatch, least, delay, is_named):
    monkeypatch.setattr("dura.app.client.wait_for_result._CAUSE_SECONDS", least)
    monkeypatch.setattr("dura.app.client.wait_for_result._WORKER_CHECK_SECONDS", 600)
    handle = real.task(job).options(delay=delay).spawn()
    for wait in (handle.result, lambda seconds: asyncio.run(handle.aresult(seconds))):
        with pytest.raises(EventTimeout) as late:
            wait(0.001)
        assert ("No worker has taken it" in str(late.value)) == is_named


@pytest.mark.sqlite
def test_help_of_the_package_begins_with_an_example_that_runs(tmp_path):
    example = dedent(dura.__doc__.partition("\n")[2].partition("\n`Dura`")[0])
    command = [sys.executable, "-c", example]
    done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, timeout=120)
    assert (done.returncode, done.stdout) == (0, "3\n"), done.stderr
