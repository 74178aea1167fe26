"""Commands that change tasks: success, refusal, comparison with what was seen, confirmation, and the audit entry."""

import getpass
import json
import os
import socket
import subprocess
import sys
from datetime import datetime, timedelta

import pytest

from cli.program.shop import Command, Shop, claim_and_fail
from dura import DurableEngine
from support.processes import forked
from support.stores.claims import claim
from support.stores.stores import dump, plain, rows

ACTIONS = {
    "extend": ["--by", "60"],
    "requeue": [],
    "cancel": [],
    "wake": [],
    "release": [],
}


def state_of(shop: Shop, task_id: str) -> str:
    return str(rows(shop.path, "SELECT state FROM tasks WHERE task_id = ?", task_id)[0][0])


@pytest.mark.parametrize("action", ACTIONS)
def test_an_unknown_ambiguous_or_completed_task_is_refused_and_nothing_changes(dura, shop, action):
    before = dump(shop.path)
    for given, named in (
        ("zzzz", ["'zzzz'"]),
        (shop.failed[:6], [shop.failed]),
        (shop.completed, [f"cannot {action}", shop.completed, "completed"]),
    ):
        done = dura(action, shop.path, given, *ACTIONS[action])
        assert (done.code, done.out) == (1, "")
        assert all(words in done.err for words in named), done.err
    assert dump(shop.path) == before


def test_extend_lets_a_lease_end_later_and_never_sooner(dura: Command, shop: Shop) -> None:
    done = dura("extend", shop.path, shop.running[-8:], "--by", "15m", "--json")
    outcome = done.json["outcomes"][0]
    assert (done.code, outcome["done"], outcome["task_id"]) == (0, True, shop.running)
    (expires_at,) = rows(shop.path, "SELECT claim_expires_at FROM runs WHERE state = 'running'")[0]
    assert outcome["lease_ends_at"] == expires_at
    done = dura("extend", shop.path, shop.running, "--by", "5")
    assert "already ends later than that" in done.out
    assert rows(shop.path, "SELECT claim_expires_at FROM runs WHERE state = 'running'") == [(expires_at,)]


def test_extend_takes_a_run_and_refuses_it_once_the_task_has_moved_on(dura: Command, shop: Shop) -> None:
    runs = dura("task", shop.path, shop.backing_off, "--json").json["attempts"]
    running = dura("task", shop.path, shop.running, "--json").json["task"]["run_id"]
    assert dura("extend", shop.path, running, "--by", "60").code == 0
    done = dura("extend", shop.path, runs[0]["run_id"], "--by", "60")
    assert done.code == 1
    assert shop.backing_off in done.err


def test_requeue_gives_a_failed_task_an_attempt_and_keeps_its_steps(dura: Command, shop: Shop) -> None:
    done = dura("requeue", shop.path, shop.failed, "--json")
    outcome = done.json["outcomes"][0]
    assert (done.code, outcome["attempt"], outcome["before"]) == (0, 2, "failed")
    assert state_of(shop, shop.failed) == "pending"
    assert len(rows(shop.path, "SELECT 1 FROM checkpoints WHERE task_id = ?", shop.failed)) == 3


@pytest.mark.parametrize(
    ("options", "kept"), [(["--from-step", "parse"], ["load"]), (["--from-scratch"], [])]
)
def test_requeue_drops_the_steps_it_is_told_to(
    dura: Command, shop: Shop, options: list[str], kept: list[str]
) -> None:
    assert dura("requeue", shop.path, shop.failed, *options).code == 0
    found = rows(shop.path, "SELECT checkpoint_name FROM checkpoints WHERE task_id = ?", shop.failed)
    assert [name for (name,) in found] == kept


def test_requeue_from_a_step_that_is_not_finished_is_refused(dura: Command, shop: Shop) -> None:
    done = dura("requeue", shop.path, shop.failed, "--from-step", "send")
    assert done.code == 1
    assert "'load', 'parse', 'store'" in done.err


def test_a_run_that_was_named_is_not_the_latest_any_more(dura: Command, shop: Shop) -> None:
    seen = dura("task", shop.path, shop.failed, "--json").json["task"]["run_id"]
    assert dura("requeue", shop.path, seen).code == 0
    assert dura("cancel", shop.path, shop.pending).code == 0
    claim_and_fail(shop.path, "import_report")
    done = dura("requeue", shop.path, seen)
    assert done.code == 1
    assert "moved on to run 2" in done.err


def test_what_the_command_saw_is_compared_before_it_acts(
    dura: Command, shop: Shop, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("dura.cli.run_action.confirmed", lambda *given: _move_on(shop) or given[2])
    done = dura("requeue", shop.path, shop.failed)
    assert done.code == 1
    assert "moved on" in done.err
    assert rows(shop.path, "SELECT attempts FROM tasks WHERE task_id = ?", shop.failed) == [(2,)]


def _move_on(shop: Shop) -> None:
    engine = DurableEngine(shop.path)
    engine.requeue_task(shop.failed)
    assert claim(engine).task_id in (shop.failed, shop.pending)
    engine.cancel_task(shop.failed)
    engine.close()


def test_several_tasks_are_each_reported_and_one_refusal_decides_the_code(dura: Command, shop: Shop) -> None:
    done = dura("cancel", shop.path, shop.pending, shop.completed, "zzzz", shop.running[-8:], shop.running)
    assert done.code == 1
    assert len(done.out.splitlines()) == 2, "each task once"
    assert "its function stops at its next call to dura" in done.out
    assert shop.completed in done.err
    assert "zzzz" in done.err
    assert [state_of(shop, task) for task in (shop.pending, shop.running)] == ["cancelled", "cancelled"]
    again = dura("cancel", shop.path, shop.pending, shop.waiting, "--json")
    assert [outcome["done"] for outcome in again.json["outcomes"]] == [False, True]
    assert again.json["action"] == "cancel"


@pytest.mark.sqlite
def test_a_reader_that_leaves_does_not_spare_the_tasks_that_are_left(shop: Shop) -> None:
    engine = DurableEngine(shop.path, synchronous="NORMAL")
    ids = [engine.spawn_task(name="remind", params=None).task_id for _ in range(150)]
    engine.close()
    process = subprocess.Popen(
        [sys.executable, "-m", "dura", "cancel", shop.path, *ids], stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE, stderr=subprocess.PIPE,
    )  # fmt: skip
    assert process.stdout is not None
    process.stdout.close()
    process.stdout = None  # On Windows, `communicate` would read the closed file.
    _, complaint = process.communicate(timeout=60)
    assert (process.returncode, complaint) == (0, b"")
    found = rows(
        shop.path,
        "SELECT DISTINCT state FROM tasks WHERE task_id IN (SELECT value FROM json_each(?))",
        json.dumps(ids),
    )
    assert found == [("cancelled",)]


def test_wake_cuts_delays_and_backoffs_short_but_no_event(dura: Command, shop: Shop) -> None:
    done = dura("wake", shop.path, shop.backing_off, shop.delayed)
    assert done.code == 0
    assert [state_of(shop, task) for task in (shop.backing_off, shop.delayed)] == ["pending", "pending"]
    done = dura("wake", shop.path, shop.waiting)
    assert done.code == 1
    assert "'approved:ord_1': emit it" in done.err


def test_every_action_says_who_acted_and_why(
    dura: Command, shop: Shop, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("SSH_CONNECTION", "203.0.113.9 50000 10.0.0.1 22")
    assert dura("extend", shop.path, shop.running, "--by", "600", "--reason", "slow bank").code == 0
    assert dura("requeue", shop.path, shop.failed, "--reason", "bank is back").code == 0
    assert dura("wake", shop.path, shop.delayed, "--actor", "cron").code == 0
    assert dura("cancel", shop.path, shop.pending).code == 0
    entries = [row["value"] for row in dura("audit", shop.path, "--json").json["audit"]]
    assert [entry["action"] for entry in entries] == ["cancel", "wake", "requeue", "extend"]
    assert entries[0]["actor"] == f"{getpass.getuser()}@{socket.gethostname()} (ssh from 203.0.113.9)"
    assert entries[1]["actor"] == "cron"
    assert [entry["reason"] for entry in entries] == [None, None, "bank is back", "slow bank"]


@pytest.mark.sqlite
@pytest.mark.parametrize(
    ("answer", "code", "state"), [("y\n", 0, "cancelled"), ("n\n", 1, "pending"), ("\n", 1, "pending")]
)
@pytest.mark.posix(reason="Windows has no pseudo-terminals with descriptors")
def test_several_tasks_are_confirmed_on_a_terminal(shop: Shop, answer: str, code: int, state: str) -> None:
    master, slave = os.openpty()
    os.write(master, answer.encode())
    try:
        done = forked.run(
            [sys.executable, "-m", "dura", "cancel", shop.path, shop.pending, shop.delayed],
            stdin=slave, capture_output=True, text=True, timeout=60,
        )  # fmt: skip
    finally:
        os.close(master)
        os.close(slave)
    assert done.returncode == code
    assert "cancel these 2 tasks? [y/N]" in done.stderr
    assert shop.pending[-8:] in done.stderr
    assert state_of(shop, shop.pending) == state


@pytest.mark.sqlite
@pytest.mark.posix(reason="Windows has no pseudo-terminals with descriptors")
def test_one_task_and_yes_are_not_asked_about(shop: Shop) -> None:
    for ids in ([shop.pending], [shop.delayed, shop.backing_off, "--yes"]):
        master, slave = os.openpty()
        try:
            forked.run(
                [sys.executable, "-m", "dura", "cancel", shop.path, *ids],
                stdin=slave, capture_output=True, timeout=60, check=True,
            )  # fmt: skip
        finally:
            os.close(master)
            os.close(slave)


def test_a_store_that_is_locked_is_busy_after_the_lock_timeout(dura: Command, shop: Shop) -> None:
    with plain(shop.path) as other:
        other.execute("BEGIN IMMEDIATE")
        done = dura("cancel", shop.path, shop.pending, "--lock-timeout", "0.1", "--json")
        assert (done.code, done.out) == (3, "")
        assert str(shop.path) in done.err
        other.execute("ROLLBACK")
    assert dura("cancel", shop.path, shop.pending, "--lock-timeout", "100ms").code == 0


def test_the_lease_that_extend_grants_begins_now(dura: Command, shop: Shop) -> None:
    before = datetime.fromisoformat(dura("status", shop.path, "--json").json["taken_at"])
    ends_at = dura("extend", shop.path, shop.running, "--by", "1h", "--json").json["outcomes"][0][
        "lease_ends_at"
    ]
    granted = datetime.fromisoformat(ends_at) - before
    assert timedelta(hours=1) <= granted < timedelta(hours=1, minutes=1)


@pytest.mark.parametrize(
    "arguments",
    [
        ["extend", "abcd", "--by", "0"],
        ["extend", "abcd", "--by", "soon"],
        ["extend", "abcd", "--by", "-5"],
        ["extend", "abcd"],
        ["requeue", "abcd", "--from-step", "a", "--from-scratch"],
        ["cancel"],
        ["cancel", "abcd", "--lock-timeout", "x"],
        ["wake", "ab"],
    ],
)
def test_a_wrong_command_line_does_nothing(dura: Command, shop: Shop, arguments: list[str]) -> None:
    before = dump(shop.path)
    action, *rest = [shop.running if argument == "abcd" else argument for argument in arguments]
    done = dura(action, shop.path, *rest)
    assert (done.code, done.out) == (2, "")
    assert len(done.err.splitlines()) <= 2
    assert dump(shop.path) == before


def test_an_empty_actor_is_refused_before_anything_happens(dura: Command, shop: Shop) -> None:
    assert dura("cancel", shop.path, shop.pending, "--actor", "").code == 2
    assert state_of(shop, shop.pending) == "pending"


def test_several_tasks_at_once_are_one_entry_of_the_audit(dura: Command, shop: Shop) -> None:
    tasks = [shop.delayed, shop.pending, shop.completed]
    assert dura("cancel", shop.path, *tasks, "--yes", "--reason", "flood", "--actor", "ana").code == 1
    [entry] = dura("audit", shop.path, "--json").json["audit"]
    value = json.loads(entry["value"]) if isinstance(entry["value"], str) else entry["value"]
    assert (value["actor"], value["reason"]) == ("ana", "flood")
    assert value["after"] == "changed 2 of 3, refused 1"
    assert "3 tasks named on the command line" in dura("audit", shop.path).out
    listed = dura("tasks", shop.path, "--filter", f"audit:{entry['key']}", "--json").json["tasks"]
    assert {task["task_id"] for task in listed} == {shop.delayed, shop.pending}


@pytest.mark.parametrize("action", ["extend", "release"])
def test_a_claim_that_began_after_the_command_looked_is_left_alone(dura, engine, path, monkeypatch, action):
    task_id = engine.spawn_task(name="job", params=None).task_id
    claim(engine)
    before = []

    def take_over(_args, _engine, requests, _targets):
        engine.release_task(task_id)
        claim(engine)
        before.append(dump(path))
        return requests

    monkeypatch.setattr("dura.cli.run_action.confirmed", take_over)
    assert dura(action, path, task_id, *ACTIONS[action]).code == 1
    assert [dump(path)] == before


def test_a_refusal_that_names_only_a_run_is_reported_with_its_task(dura, engine, path):
    task_id = engine.spawn_task(name="job", params=None).task_id
    [outcome] = dura("extend", path, task_id, "--by", "60", "--json").json["outcomes"]
    assert outcome["message"].startswith(f"job {task_id}: cannot extend")
    assert outcome["message"].count("cannot extend") == 1


def test_a_result_that_is_not_json_is_refused_with_the_name_of_its_option(dura, shop):
    done = dura("set-result", shop.path, shop.failed, "send", "--value", "{")
    assert (done.code, state_of(shop, shop.failed)) == (2, "failed")
    assert "the value in --value is not JSON" in done.err
