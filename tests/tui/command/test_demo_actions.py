"""The demo's store can be acted on. Each test changes other tasks than the rest do."""

from collections.abc import Iterator

import pytest

from dura import DurableEngine
from dura.monitor import Monitor
from dura.records import Want
from dura_tui.demo.shop import world
from dura_tui.demo.store import DemoStore
from support.processes.waiting import wait_until
from tui.command.demo_tasks import tasks

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def demo() -> Iterator[DemoStore]:
    with DemoStore() as demo:
        yield demo


@pytest.fixture
def monitor(demo: DemoStore) -> Iterator[Monitor]:
    with Monitor(demo.path) as monitor:
        yield monitor


@pytest.fixture
def operator(demo: DemoStore) -> Iterator[DurableEngine]:
    engine = DurableEngine(demo.path, create=False, upgrade=False)
    yield engine
    assert engine.check() == ()
    engine.close()


def test_the_assistant_streams_its_answers_and_asks_before_it_pays(
    monitor: Monitor, operator: DurableEngine
) -> None:
    def says(task_id: str, words: str) -> bool:
        detail = monitor.snapshot(Want(task_id=task_id)).task
        assert detail is not None
        assert detail.conversation is not None
        return any(words in (passage.text or "") for passage in detail.conversation.passages)

    [question] = [each for each in operator.open_questions() if "refund" in each.step]
    assert says(question.task_id, "I can pay ord_1012 back")
    operator.answer_question(task_id=question.task_id, answer=True)
    operator.send_message(task_id=question.task_id, message="Thanks!")
    wait_until(lambda: says(question.task_id, "You are welcome"))
    assert says(question.task_id, "Done: 49 EUR")


def test_questions_have_a_form_of_each_kind_and_are_answered(operator: DurableEngine) -> None:
    answers = {"approval": False, "supplier": "Atelier 9", "delivery": {"day": "Monday", "floor": 4}}
    asked = {
        question.step: question for question in operator.open_questions() if "refund" not in question.step
    }
    assert asked.keys() == answers.keys()
    for step, question in asked.items():
        operator.answer_question(task_id=question.task_id, answer=answers[step], actor="test")
    results = {}

    def all_end() -> bool:
        results.update({step: operator.get_task(question.task_id).result for step, question in asked.items()})
        return None not in results.values()

    wait_until(all_end)
    assert (results["approval"], results["supplier"]) == ("refused", "Atelier 9 delivers")
    assert results["delivery"]["floor"] == 4


@pytest.fixture
def hurry(demo: DemoStore, monkeypatch: pytest.MonkeyPatch) -> None:
    """Steps take a twentieth of their time."""
    work = world.work
    monkeypatch.setattr(world, "work", lambda seconds: work(seconds / 20))


@pytest.mark.usefixtures("hurry")
def test_a_requeue_cures_the_invoices_that_failed(monitor: Monitor, operator: DurableEngine) -> None:
    failed = tasks(monitor, "send_invoice")
    assert {task.state for task in failed} == {"failed"}
    for task in failed:
        operator.requeue_task(task.task_id)
    wait_until(lambda: {task.state for task in tasks(monitor, "send_invoice")} == {"completed"})


@pytest.mark.usefixtures("hurry")
def test_the_newsletter_is_sent_once_its_queue_is_resumed(monitor: Monitor, operator: DurableEngine) -> None:
    assert {task.state for task in tasks(monitor, "send_newsletter")} == {"pending"}
    assert operator.resume_queue("mail")
    wait_until(lambda: {task.state for task in tasks(monitor, "send_newsletter")} == {"completed"})
