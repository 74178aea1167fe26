"""What the commands cut from the texts of errors, and by which clock they refuse a time."""

import json
import shlex
from datetime import timedelta

import pytest

from dura.base.clock import system_clock
from dura.base.text.argument_parser import without_passwords
from dura.base.text.shell_quoting import quoted
from dura.cli.commands import task_actions
from dura.monitor import Monitor
from dura.records import Want
from support.stores.claims import started


@pytest.mark.parametrize(
    "write", [str, repr, ascii, quoted, shlex.quote, json.dumps, lambda text: repr(repr(text))]
)
@pytest.mark.parametrize(
    "password", ["sesame", 'sesame\'s "x"', "sesame\\n\\", "sé\tsesame\x01", "'" * 30 + "sesame"]
)
def test_a_password_is_found_however_a_message_quotes_it(write, password):
    for word in (f"postgresql://me:{password}@db/shop", f" postgresql://db/shop?password={password}\n"):
        shown = without_passwords(f"cannot use {write(word)}: try again", [f"--to={word}"])
        assert "sesame" not in shown
        assert "db/shop" in shown
        assert shown.endswith(": try again")


@pytest.mark.parametrize(("length", "end"), [(300, ""), (301, "…"), (900, "…")])
def test_only_a_message_that_was_cut_ends_with_a_mark(path, engine, clock, length, end):
    task = started(engine, name="mail", params=None)
    reason = {"type": "Down", "message": "x" * length}
    engine.fail_run(run_id=task.run_id, claim_token=task.claim_token, reason=reason)
    with Monitor(path, clock=clock) as monitor:
        [group] = monitor.snapshot(Want(failure_groups="error")).failure_groups.groups
    assert group.latest_error == f"Down: {'x' * 300}{end}"


def test_the_end_of_a_lease_is_judged_by_the_clock_of_the_store(dura, shop, monkeypatch):
    monkeypatch.setattr(task_actions, "system_clock", lambda: system_clock() + timedelta(days=1))
    until = system_clock() + timedelta(hours=3)
    assert dura("extend", shop.path, shop.running, "--until", until.isoformat()).code == 0


def test_a_password_is_found_in_the_quoting_of_powershell(monkeypatch):
    monkeypatch.setattr("dura.base.text.shell_quoting.is_windows_shell", lambda: True)
    word = 'postgresql://me:$sesame\x01`"@db/shop'
    assert "sesame" not in without_passwords(f"write --to={quoted(word)}", [word])
