"""Questions on the command line: listed, shown, answered once, and refused if the answer does not fit."""

import re
from datetime import UTC, datetime

import pytest

from cli.program.shop import Command
from dura import Context, Dura, Question
from dura.testing import Sandbox
from support.scenarios import asking
from support.stores.stores import dump, rows

pytestmark = [pytest.mark.core, pytest.mark.server]


def store() -> str:
    """The file, which nobody has open."""
    asking.app.engine.close()
    return asking.app.engine.db_path


def test_a_question_is_shown_with_its_details_and_how_to_answer(dura: Command, sandbox: Sandbox) -> None:
    task = asking.ship.spawn("o1")
    sandbox.drain()
    shown = dura("answer", store(), task.task_id[-8:])
    assert (shown.code, shown.out.splitlines()[0]) == (0, "Ship order o1?")
    assert '{"paid": "ch_o1", "password": "[hidden]"}' in shown.out
    assert "asked 0s ago for ann, expires in" in shown.out
    assert "answer: yes or no" in shown.out
    assert f"{task.task_id[-8:]} ANSWER" in shown.out
    [question] = dura("answer", store(), task.task_id, "--json", "--reveal").json["questions"]
    assert (question["details"]["password"], question["form"]) == ("tulip", {"type": "boolean"})


@pytest.mark.parametrize(
    ("task", "typed", "result"),
    [
        (asking.ship, "yes", True),
        (asking.ship, "n", False),
        (asking.paint, "Red", "red"),
        (asking.travel, '{"hotel": "Ritz"}', asking.Booking("Ritz")),
        (asking.think, "-3", -3),
    ],
)
def test_the_task_gets_the_answer_that_was_typed(
    dura: Command, sandbox: Sandbox, task: asking.Asks, typed: str, result: object
) -> None:
    asked = task.spawn("o1") if task is asking.ship else task.spawn()
    sandbox.drain()
    done = dura("answer", store(), asked.task_id, typed, "--actor", "ann", "--reason", "phoned")
    assert (done.code, done.err) == (0, "")
    sandbox.drain()
    assert asked.result() == result
    shown = dura("task", store(), asked.task_id)
    assert " by ann: phoned" in shown.out
    assert "phoned" in dura("audit", store()).out


@pytest.mark.parametrize(
    ("task", "typed", "wanted"),
    [
        (asking.paint, "blue", "one of: red, green"),
        (asking.travel, '{"nights": 1}', "hotel is missing"),
        (asking.think, "what?", "any JSON value"),
        (asking.think, '"[hidden]"', "the placeholder for a secret value"),
    ],
)
def test_an_answer_that_does_not_fit_changes_nothing_and_says_what_does(
    dura: Command, sandbox: Sandbox, task: asking.Asks, typed: str, wanted: str
) -> None:
    asked = task.spawn()
    sandbox.drain()
    before = dump(store())
    done = dura("answer", store(), asked.task_id, typed)
    assert (done.code, done.out) == (2, "")
    assert wanted in done.err
    assert dump(store()) == before


def test_the_second_answer_is_refused_with_who_was_first(dura: Command, sandbox: Sandbox) -> None:
    asked = asking.paint.spawn()
    sandbox.drain()
    assert dura("answer", store(), asked.task_id, "red", "--actor", "ann").code == 0
    for _ in range(2):
        second = dura("answer", store(), asked.task_id, "green")
        assert (second.code, second.out) == (1, "")
        assert "ann has already answered question 'colour'" in second.err
        sandbox.drain()
    assert dura("answer", store(), asked.task_id).code == 1


def test_an_expired_question_is_neither_listed_nor_answered(dura: Command, sandbox: Sandbox) -> None:
    sandbox.now = datetime(2026, 1, 1, tzinfo=UTC)
    asked = asking.ship.spawn("o1")
    sandbox.drain()
    assert dura("questions", store(), "--json").json["questions"] == []
    done = dura("answer", store(), asked.task_id, "yes")
    assert done.code == 1
    assert "the question expired at" in done.err


def test_of_several_questions_one_has_to_be_named(dura: Command, sandbox: Sandbox) -> None:
    asked = asking.survey.spawn()
    sandbox.drain()
    assert dura("answer", store(), asked.task_id).out.count("--step") == 2
    done = dura("answer", store(), asked.task_id, "yes")
    assert done.code == 2
    assert "choose one with --step, which can be tea, milk" in done.err
    assert dura("answer", store(), asked.task_id, "yes", "--step", "milk").code == 0
    [left] = dura("questions", store(), "--json").json["questions"]
    assert left["step_name"] == "tea"


def test_a_filter_with_a_step_answers_only_the_questions_of_that_step(
    dura: Command, sandbox: Sandbox
) -> None:
    asking.survey.spawn()
    asking.ship.spawn("o1")
    sandbox.drain()
    done = dura("answer", store(), "--filter", "state:sleeping", "--step", "milk", "yes", "--yes")
    left = dura("questions", store(), "--json").json["questions"]
    assert (done.code, sorted(each["step_name"] for each in left)) == (0, ["ship", "tea"])


def test_a_question_that_was_replaced_is_not_answered_by_mistake(dura: Command, sandbox: Sandbox) -> None:
    asked = asking.paint.spawn()
    sandbox.drain()
    done = dura("answer", store(), asked.task_id, "red", "--question", "dura.answer:0")
    assert (done.code, "details have changed" in done.err) == (1, True)
    [question] = dura("questions", store(), "--json").json["questions"]
    assert dura("answer", store(), asked.task_id, "red", "--question", question["event_name"]).code == 0


def test_emit_cannot_answer_a_question(dura: Command, sandbox: Sandbox) -> None:
    asking.paint.spawn()
    sandbox.drain()
    [(event,)] = rows(store(), "SELECT event_name FROM waits")
    done = dura("emit", store(), event, "--payload", "1")
    assert (done.code, "reserved" in done.err) == (2, True)


def test_lists_say_what_tasks_wait_for_in_words(dura: Command, sandbox: Sandbox) -> None:
    asking.ship.spawn("o1")
    asking.buy.spawn()
    asking.survey.spawn()
    sandbox.drain()
    sleeping = dura("sleeping", store()).out
    assert "an answer: Ship order o1?" in sleeping
    assert "the end of ship o9" in sleeping
    assert "2 answers" in sleeping
    shown = [
        sleeping,
        *(dura(command, store()).out for command in ("events", "status", "tasks", "questions")),
    ]
    tasks = [task_id for (task_id,) in rows(store(), "SELECT task_id FROM tasks")]
    shown += [dura("task", store(), task_id).out for task_id in tasks]
    assert not any("dura." in text.replace(str(store()), "") for text in shown)


def test_a_step_that_failed_for_good_is_shown_as_failed(dura: Command, sandbox: Sandbox) -> None:
    task = asking.fail.spawn()
    sandbox.drain()
    assert re.search(r"✗ pay +GiveUp: no money", dura("task", store(), task.task_id).out)


def test_cancel_says_that_steps_are_undone_first_and_can_skip_that(dura: Command, sandbox: Sandbox) -> None:
    first, second = asking.ship.spawn("o1"), asking.ship.spawn("o2")
    sandbox.drain()
    assert (
        "will be cancelled once a worker has run its undo steps" in dura("cancel", store(), first.task_id).out
    )
    assert "undo steps (if any), then cancelled" in dura("task", store(), first.task_id).out
    assert "undoing steps" in dura("tasks", store()).out
    assert "cancelled ship" in dura("cancel", store(), second.task_id, "--no-undo").out
    sandbox.drain()
    assert (first.status(), second.status()) == ("cancelled", "cancelled")
    undone = rows(store(), "SELECT task_id FROM checkpoints WHERE checkpoint_name = 'refund'")
    assert undone == [(first.task_id,)]


def test_a_second_answer_does_not_count_for_the_question_that_is_left(
    dura: Command, sandbox: Sandbox
) -> None:
    app = Dura("deals.db")

    @app.task
    def deal(ctx: Context) -> None:
        ctx.ask_all(Question("legal", "Legal?"), Question("finance", "Pay?"))

    task_id = deal.spawn().task_id
    sandbox.advance(minutes=1)
    app.answer(task_id, True, question="legal")
    assert "Choose one with --step" in dura("answer", app.engine.db_path, task_id, "yes").err
    assert [asked.step for asked in app.engine.open_questions()] == ["finance"]


def test_a_script_learns_of_wrong_usage_and_of_who_has_answered(dura: Command, sandbox: Sandbox) -> None:
    task_id = asking.ship.spawn("o1").task_id
    sandbox.drain()
    assert dura("answer", store(), task_id, "yes", "--filter", "name:ship").code == 2
    assert dura("answer", store(), task_id, "yes", "--actor", "ann", "--json").json["by"] == "ann"
