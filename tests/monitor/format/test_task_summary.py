"""The top of a task's page fills its width and counts the steps, and a copy's page names the original."""

import json
from dataclasses import replace
from typing import Any

import pytest
from rich.cells import cell_len

from dura import DurableEngine
from dura.base.states import OutcomeKind
from dura.monitor import Monitor
from dura.monitor.format.cells import plain, progress
from dura.monitor.format.task_labels import task_name
from dura.monitor.task.header import summary
from dura.monitor.task.printed_waterfall import page_facts
from dura.records import CheckpointRow, TaskDetail, Want
from support.stores.claims import claim
from support.stores.clocks import ManualClock
from support.stores.stores import Address

SOURCE = "The_Long_Winter_season_one_episode_four_with_subtitles_in_Norwegian"


@pytest.fixture
def detail(path: Address, engine: DurableEngine, clock: ManualClock) -> TaskDetail:
    task_id = engine.spawn_task(name="transcode", params={"source": SOURCE}).task_id
    claim(engine)
    with Monitor(path, clock=clock) as monitor:
        found = monitor.snapshot(Want(task_id=task_id)).task
    assert found is not None
    return found


def summary_of(detail: TaskDetail, width: int = 0, **changes: Any) -> list[str]:
    changed = replace(detail, task=replace(detail.task, **changes))
    return [plain(line) for line in summary(changed, detail.task.enqueued_at, width=width)]


def test_the_parameters_take_exactly_the_room_of_the_heading(detail: TaskDetail) -> None:
    whole = summary_of(detail, 200)[0]
    assert SOURCE in whole
    assert summary_of(detail, len(whole))[0] == whole
    for width in 70, 80:
        heading = summary_of(detail, width, queue="video")[0]
        assert width - 1 <= len(heading) <= width
        assert "Norwegian" in heading
        assert heading.endswith("queue video")


def test_wide_characters_leave_room_for_the_id(detail: TaskDetail) -> None:
    heading = summary_of(detail, 100, params=json.dumps({"source": "山田太郎" * 12}))[0]
    assert 80 < cell_len(heading) <= 100


@pytest.mark.parametrize("width", [0, 20])
def test_a_heading_without_room_names_the_task_as_a_sentence_does(detail: TaskDetail, width: int) -> None:
    name = task_name(detail.task)
    assert "Norwegian" not in name
    assert name in summary_of(detail, width)[0]


def test_a_name_drops_a_whole_parameter_before_it_cuts_one(detail: TaskDetail) -> None:
    task = replace(detail.task, params=json.dumps({"season": 20270104, "episode": 20270105}))
    both = task_name(task, room=80)
    assert ("20270104" in both, "20270105" in both) == (True, True)
    assert task_name(task, room=len(both) - len("transcode ")) == both
    assert task_name(task) == both.partition(", ")[0]


@pytest.mark.parametrize(
    ("done", "total", "declared", "said"),
    [(1, 1, False, "1 done"), (2, 2, False, "2 done"), (1, 3, False, "1 done"), (1, None, True, "1")],
)
def test_no_total_of_steps_is_guessed(
    detail: TaskDetail, done: int, total: int | None, declared: bool, said: str
) -> None:
    changes: dict[str, Any] = {"steps_done": done, "steps_total": total, "steps_declared": declared}
    assert f"steps {done} " in summary_of(detail, **changes)[1]
    assert "~" not in summary_of(detail, **changes)[1]
    assert plain(progress(replace(detail.task, **changes))).startswith(said)


@pytest.mark.parametrize(
    ("name", "kind", "label", "result", "has_value"),
    [
        ("emit shipped", OutcomeKind.WRITE, "emit shipped", "done", True),
        ("pause", OutcomeKind.TIMER, "pause", "timer", False),
        ("charge", OutcomeKind.CANCELLED, "charge", "cancelled", False),
    ],
    ids=["write", "timer", "cancelled"],
)
def test_an_outcome_without_a_function_says_what_it_is(
    detail: TaskDetail, name: str, kind: str | None, label: str, result: str, has_value: bool
) -> None:
    now = detail.task.enqueued_at
    outcome = CheckpointRow(
        name=name,
        value='{"returned": null}',
        size=18,
        finished_at=now,
        seconds=0,
        seconds_exact=True,
        run_id=None,
        kind=kind,
    )
    fact = next(each for each in page_facts(replace(detail, checkpoints=(outcome,)), now) if each.step)
    assert plain(fact.label).endswith(label)
    assert result in plain(fact.value) if result else not plain(fact.value)
    assert bool(fact.title) == has_value


@pytest.mark.parametrize("is_stopping", [False, True])
def test_a_cancelled_function_is_said_to_stop_before_its_undo_steps(detail, is_stopping):
    words = " ".join(summary_of(detail, ending="cancelled", is_stopping=is_stopping))
    assert "undo steps (if any), then cancelled" in words
    assert ("stopping, then undo steps" in words) == is_stopping
