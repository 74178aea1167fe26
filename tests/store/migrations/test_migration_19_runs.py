"""Migration 19 gives columns to the facts of failures, deferrals, replacements and queues."""

import json
from pathlib import Path

import pytest

from dura.store.maintenance.integrity_check import COUNTERS
from dura.store.steps.failure_reasons import columns_of
from releases.stores.dumps import restore
from store.migrations.old_rows import EARLIER, add_task, insert, upgrade, upgraded
from support.stores.stores import Address, plain, rows

pytestmark = [pytest.mark.server, pytest.mark.slow, pytest.mark.usefixtures("shared_sessions")]

GIVE_UP = {"classes": ["shop:Declined", "dura.errors:GiveUp", "builtins:Exception"]}
BUG = {"classes": ["builtins:KeyError"]}
WRAPPER = {"classes": ["dura.errors:StepFailed"]}

EXCEPTIONS = [
    GIVE_UP,
    GIVE_UP | {"on_purpose": False},
    {"classes": ["dura.app.running.suspects:PoisonRun", "dura.errors:GiveUp"]},
    BUG | {"cause": GIVE_UP},
    WRAPPER | {"cause": GIVE_UP},
    WRAPPER | {"args": ["dura.errors:GiveUp"]},
    {"classes": ["dura.errors:TaskFailed"], "cause": WRAPPER | {"cause": GIVE_UP}},
    {"members": [GIVE_UP, {"members": [WRAPPER | {"cause": GIVE_UP}]}]},
    {"members": [GIVE_UP, BUG]},
    {"members": [GIVE_UP, {"members": []}]},
    {"members": [GIVE_UP, "text"]},
    "dura.errors:GiveUp",
]

REASONS = [
    {"type": "KeyError", "message": "no"},
    {"type": "E" * 200, "step": "charge", "final": True},
    {"type": "Busy", "retry_after": 0, "final": False},
    {"type": "TaskFailed", "origin": "application"},
    {"type": 7, "step": 3},
    ["step"],
    *({"type": "Declined", "final": True, "exception": each} for each in EXCEPTIONS),
]


@pytest.fixture(autouse=True)
def old_store(path: Address) -> None:
    restore(f"store-2.13.0{'' if isinstance(path, Path) else '-postgres'}", path)


def test_old_failures_get_the_columns_that_new_ones_get(path: Address) -> None:
    add_task(path, "failing", *REASONS)
    add_task(path, "damaged", '{"type": "dura.errors:GiveUp')
    upgrade(path)
    found = f"SELECT {', '.join(columns_of(None))} FROM runs WHERE task_id = ? ORDER BY attempt"
    assert rows(path, found, "failing") == [tuple(columns_of(each).values()) for each in REASONS]
    assert not any(rows(path, found, "damaged")[0])
    assert sum(columns_of(each)["gave_up"] == 1 for each in REASONS) == 4


def test_a_failure_is_stored_whatever_characters_its_facts_have(path: Address) -> None:
    with upgraded(path) as engine:
        engine.spawn_task(name="odd", params=None, queue="odd")
        task = engine.claim_task(worker_id="w", queue="odd")
        assert task is not None
        engine.fail_run(run_id=task.run_id, reason={"type": "a\0", "step": "b\ud800"})
    found = rows(path, "SELECT error_type, failed_step FROM runs WHERE run_id = ?", task.run_id)
    assert found == [("a\ufffd", "b\ufffd")]


def test_half_a_surrogate_pair_in_an_old_failure_does_not_become_damage(path: Address) -> None:
    add_task(path, "odd", {"type": "a\ud800", "step": "b\udce9", "origin": "\udce9"})
    add_task(path, "whole", {"type": "E", "step": "b\U0001f600", "message": "\udce9"})
    with upgraded(path) as engine:
        assert [each for each in engine.check() if each.rule != COUNTERS] == []
    for task_id, step in [("odd", "b\ufffd"), ("whole", "b\U0001f600")]:
        found = rows(path, "SELECT substr(failed_step, 1, 2) FROM runs WHERE task_id = ?", task_id)
        assert found == [(step,)]


def test_a_replacement_moves_from_the_ending_to_its_column(path: Address) -> None:
    ending = '{"state":"failed","reason":{"n":1.10,"replaced_by":"x"},"undone":true%s}'
    add_task(path, "replaced", {}, ending=ending % ',"replaced_by":"other"')
    add_task(path, "undone", {}, ending=ending % "")
    upgrade(path)
    found = "SELECT replaced_by, ending FROM tasks WHERE task_id IN ('replaced', 'undone') ORDER BY task_id"
    assert rows(path, found) == [("other", ending % ""), (None, ending % "")]


@pytest.mark.parametrize(
    ("note", "kind"),
    [("the undo steps wait", "undo_step"), ("the payload of its event is", "payload"), ("the result", None)],
)
def test_a_deferral_gets_its_kind(path: Address, note: str, kind: str | None) -> None:
    with plain(path) as store:
        store.execute("UPDATE runs SET unfit = ? WHERE state = 'sleeping'", (note,))
    upgrade(path)
    assert rows(path, "SELECT DISTINCT unfit_kind FROM runs WHERE state = 'sleeping'") == [(kind,)]


def test_pauses_and_limits_move_to_the_table_of_queues(path: Address) -> None:
    for namespace, key, value in [
        ("dura.paused", "x both", json.dumps({"at": EARLIER, "by": "ada", "reason": "outage"})),
        ("dura.concurrency", "x both", "3"),
        ("dura.concurrency", "x limited", "5"),
        ("dura.paused", "x damaged", "{"),
    ]:
        insert(path, "state", namespace=namespace, key=key, value=value, updated_at=EARLIER)
    found = "SELECT queue, concurrency, paused_at, paused_by, pause_reason FROM dura_queues WHERE queue > 'x' ORDER BY 1"
    with upgraded(path) as engine:
        assert rows(path, found) == [
            ("x both", 3, EARLIER, "ada", "outage"),
            ("x damaged", None, EARLIER, None, None),
            ("x limited", 5, None, None, None),
        ]
        assert [engine.resume_queue(each) for each in ("x both", "x damaged", "x limited")] == [
            True,
            True,
            False,
        ]
    assert rows(path, found) == [("x both", 3, None, None, None), ("x limited", 5, None, None, None)]
    assert rows(path, "SELECT key FROM state WHERE namespace IN ('dura.paused', 'dura.concurrency')") == []
