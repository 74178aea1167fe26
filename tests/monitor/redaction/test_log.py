"""dura's log messages contain no secrets, escapes or forged lines, not even in the tracebacks of handlers."""

import logging
import random
import re
from pathlib import Path

import pytest

import dura
from dura import ClaimedTask, DurableEngine, process_task
from dura.base.log import Stack, _make_safe, logger_of
from dura.base.text.display import printable
from support.scenarios.odd_values import odd_text
from support.stores.claims import started

pytestmark = [pytest.mark.core, pytest.mark.server]

SECRET = "hunter2"


def fails(engine: DurableEngine, task: ClaimedTask) -> None:
    raise ValueError(f"login with password={SECRET} failed")


def logged(engine: DurableEngine, caplog: pytest.LogCaptureFixture) -> str:
    """What the log says of an attempt that fails with a secret in its message."""
    caplog.clear()
    process_task(engine, handlers={"job": fails}, task=started(engine, max_attempts=1))
    return caplog.text


def test_a_traceback_in_the_log_tells_no_secret(
    engine: DurableEngine, caplog: pytest.LogCaptureFixture
) -> None:
    text = logged(engine, caplog)
    assert SECRET not in text
    assert "ValueError: login with password=[hidden] failed" in text
    assert "Traceback (most recent call last)" in text
    [record] = caplog.records
    assert record.exc_info is None
    assert record.name == "dura.workers"


def test_a_traceback_without_a_secret_stays_an_exception(
    engine: DurableEngine, caplog: pytest.LogCaptureFixture
) -> None:
    def harmless(engine: DurableEngine, task: ClaimedTask) -> None:
        raise ValueError("no answer")

    process_task(engine, handlers={"job": harmless}, task=started(engine, max_attempts=1))
    [record] = caplog.records
    assert record.exc_info is not None
    assert record.exc_info[0] is ValueError


def test_the_environment_says_more_names_and_may_show_all(
    engine: DurableEngine, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("DURA_SHOW", "*")
    assert SECRET in logged(engine, caplog)
    monkeypatch.setenv("DURA_SHOW", "-, nothing is said by this")
    assert SECRET not in logged(engine, caplog)


def test_a_line_is_reported_with_its_arguments_without_the_secret(caplog: pytest.LogCaptureFixture) -> None:
    logger_of("dura").warning("cannot reach %s after %d tries", f"db://ann:{SECRET}@host", 3)
    assert caplog.messages == ["cannot reach db://ann:[hidden]@host after 3 tries"]


def _raised(error: Exception, cause: Exception | None = None) -> Exception:
    try:
        raise error from cause
    except Exception:  # noqa: BLE001
        return error


def test_no_text_of_an_error_passes_an_escape_or_begins_a_line(caplog: pytest.LogCaptureFixture) -> None:
    chance = random.Random(1)
    for _ in range(60):
        end = chance.choice(["\n", "\r\n", "\r", "\x85", "\u2028", "\n\n", "\x1b[1G"])
        text = f"{odd_text(chance)}{end}FORGED{odd_text(chance)}"
        noted = ValueError("noted")
        noted.add_note(f"FORGED\n\n{text}")
        errors = [ValueError(text), noted, SyntaxError(text, (text, 1, 1, text))]
        error = chance.choice([*errors, ExceptionGroup(text, errors)])
        if chance.random() < 0.5:
            error = _raised(OSError(text), _raised(error))
        caplog.clear()
        logger_of("dura").warning("failed: %s", text, exc_info=chance.choice([error, _raised(error)]))
        [record] = caplog.records
        assert record.getMessage() == f"failed: {printable(text)}"
        assert record.exc_info is not None
        for line in logging.Formatter().format(record).split("\n"):
            assert printable(line) == line
            assert not line.startswith("FORGED")


def test_an_error_of_several_lines_stays_readable(caplog: pytest.LogCaptureFixture) -> None:
    logger_of("dura").error("failed", exc_info=ValueError("2 errors\nname\n  is missing"))
    assert (
        logging.Formatter().format(caplog.records[0])
        == "failed\nValueError: 2 errors\n    name\n      is missing"
    )


def test_a_logger_reads_its_lines_once_however_often_it_is_asked_for() -> None:
    filters = logger_of("dura.workers").logger.filters
    assert logger_of("dura.workers").logger.filters == filters
    assert len(filters) == len(set(filters))


def test_every_logger_of_dura_is_one_of_these() -> None:
    source = Path(dura.__file__).parent
    others = [
        str(file.relative_to(source))
        for file in source.rglob("*.py")
        if re.search(r'logger\w* = logging\.getLogger(?!\("dura"\))', file.read_text())
        and file.name != "log.py"
    ]
    assert others == []
    for name in ("dura", "dura.workers"):
        assert logging.getLogger(name).filters == [_make_safe]


class _Down(logging.Handler):
    """One that sends lines somewhere else, and cannot."""

    def emit(self, record: logging.LogRecord) -> None:
        raise ConnectionError("the log's collector is down")


def test_a_log_that_fails_costs_no_run_and_is_reported_on_standard_error(
    engine: DurableEngine, capsys: pytest.CaptureFixture[str]
) -> None:
    down, logger = _Down(), logging.getLogger("dura.workers")
    logger.addHandler(down)
    try:
        task = started(engine, max_attempts=1)
        process_task(engine, handlers={"job": fails}, task=task)
    finally:
        logger.removeHandler(down)
    assert engine.get_task(task.task_id).state == "failed"
    reported = capsys.readouterr().err
    assert "ConnectionError: the log's collector is down" in reported
    assert SECRET not in reported


def test_a_line_names_the_place_that_it_comes_from(
    engine: DurableEngine, caplog: pytest.LogCaptureFixture
) -> None:
    logged(engine, caplog)
    assert [record.filename for record in caplog.records] == ["run_handler.py"]


def test_stack_has_indented_lines_and_other_text_stays_on_one(caplog: pytest.LogCaptureFixture) -> None:
    stack = Stack("File a.py\nERROR forged \x1b[2J\rpostgresql://ada:hunter2@db/shop\n")
    logger_of("dura.workers").warning("task %s is at:%s", "a\nb", stack)
    first, *others = caplog.records[-1].getMessage().split("\n")
    assert first == "task a\\nb is at:"
    assert [line[:7] for line in others] == ["  File ", "  ERROR"]
    assert others[1].isprintable()
    assert "hunter2" not in others[1]
