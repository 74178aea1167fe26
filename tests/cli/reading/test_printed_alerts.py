"""`dura-tui --once` and `--json` report the alerts that are exceeded."""

import json

import pytest

from dura import DurableEngine, RetryStrategy
from dura_tui.cli import main
from support.stores.claims import started
from support.stores.stores import Address


@pytest.mark.parametrize("view", [[], ["--view", "tasks"]])
def test_an_exceeded_alert_is_a_problem_in_every_view(
    store: DurableEngine, path: Address, view: list[str], capsys: pytest.CaptureFixture[str]
) -> None:
    def printed(*options: str) -> str:
        assert main([str(path), *view, *options, "--alert", "oldest-due>1d"]) == 0
        return capsys.readouterr().out

    run = started(store, retry=RetryStrategy(kind="fixed", base_seconds=300), max_attempts=2)
    store.fail_run(run_id=run.run_id, reason={"type": "TimeoutError"})
    quiet = printed("--once")
    assert "alert:" not in quiet
    assert ("no alarm" in quiet) is not bool(view)

    text = printed("--once", "--alert", "failures>0")
    assert text.startswith("! alert: failures/min 0.2, limit 0")
    assert "no alarm" not in text
    first, *others = json.loads(printed("--json", "--alert", "failures>0"))["problems"]
    assert (first["kind"], first["severity"], first["view"]) == ("alert", "warning", "failures")
    assert "alert" not in {problem["kind"] for problem in others}
