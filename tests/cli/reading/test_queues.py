"""Pausing and resuming queues, and how lists show paused queues."""

import pytest

from cli.program.shop import Command, Shop
from dura import DurableEngine
from support.stores.stores import dump, rows

pytestmark = [pytest.mark.core, pytest.mark.server]


def test_a_paused_queue_is_named_with_who_paused_it_and_why(dura: Command, shop: Shop) -> None:
    queue = rows(shop.path, "SELECT queue FROM tasks WHERE task_id = ?", shop.pending)[0][0]
    done = dura("pause", shop.path, queue, "--actor", "ana", "--reason", "the bank is down")
    assert (done.code, done.err) == (0, "")
    assert f"paused queue {queue}" in done.out
    assert "by ana: the bank is down" in dura("status", shop.path).out
    assert "queue paused" in dura("tasks", shop.path, "--state", "pending").out
    assert "by ana: the bank is down" in dura("task", shop.path, shop.pending).out
    for words in (["status"], ["tasks"]):
        [paused] = dura(*words, shop.path, "--json").json["paused"]
        assert (paused["queue"], paused["by"], paused["reason"]) == (queue, "ana", "the bank is down")
    assert dura("task", shop.path, shop.pending, "--json").json["paused"]["by"] == "ana"


def test_pausing_twice_changes_nothing_and_says_who_was_first(dura: Command, shop: Shop) -> None:
    dura("pause", shop.path, "mail", "--actor", "ana")
    before = dump(shop.path)
    done = dura("pause", shop.path, "mail", "--actor", "bob")
    assert (done.code, done.out) == (1, "")
    assert "by ana" in done.err
    assert dump(shop.path) == before


def test_resuming_lets_workers_go_on_and_is_refused_if_nothing_is_paused(dura: Command, shop: Shop) -> None:
    assert dura("resume", shop.path, "mail").code == 1
    dura("pause", shop.path, "mail")
    done = dura("resume", shop.path, "mail", "--json")
    assert (done.code, done.json["changed"], done.json["paused"]) == (0, True, None)
    assert dura("status", shop.path, "--json").json["paused"] == []


def test_a_queue_without_tasks_can_be_paused_with_a_note(dura: Command, shop: Shop) -> None:
    done = dura("pause", shop.path, "mial")
    assert done.code == 0
    assert "this queue has no tasks" in done.err
    assert "default" in done.err.partition("Queues with tasks: ")[2]


def test_a_released_task_is_pending_and_a_claim_that_was_seen_is_compared(dura: Command, shop: Shop) -> None:
    run = dura("task", shop.path, shop.running, "--json").json["task"]
    assert dura("release", shop.path, f"{run['run_id']}@1").code == 1
    done = dura("release", shop.path, f"{run['run_id']}@{run['claim_token']}", "--reason", "it hangs")
    assert (done.code, done.err) == (0, "")
    found = rows(shop.path, "SELECT state, reclaims FROM runs WHERE run_id = ?", run["run_id"])
    assert found == [("pending", 1)]
    [entry] = rows(shop.path, "SELECT action FROM dura_audit WHERE reason LIKE '%hangs%'")
    assert entry[0] == "release"


def test_a_name_with_control_characters_is_shown_as_escapes(dura: Command, shop: Shop) -> None:
    engine = DurableEngine(shop.path)
    engine.pause_queue("a\x1b[31m", actor="ana", reason="\x07")
    engine.close()
    assert "\x1b" not in dura("status", shop.path).out
