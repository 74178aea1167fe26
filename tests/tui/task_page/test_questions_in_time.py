"""The waterfall draws each question from when it was asked to when it was answered."""

import pytest

from dura import Context, Dura, DurableEngine, Question, process_task
from support.stores.claims import claim
from support.stores.clocks import ManualClock
from support.stores.stores import Address
from tui.support.drawn_rows import bars

pytestmark = pytest.mark.sqlite


def test_questions_that_were_asked_together_begin_together_and_end_with_their_answers(
    path: Address, engine: DurableEngine, clock: ManualClock
) -> None:
    app = Dura(path)
    app.use(engine)

    def work() -> None:
        clock.advance(20)

    @app.task
    def release(ctx: Context) -> None:
        ctx.step("build", work)
        questions = (Question(name, f"{name}?", default=False) for name in ("legal", "sales", "boss"))
        ctx.ask_all(*questions, timeout=60)
        ctx.step("ship", work)

    task_id = release.spawn().task_id
    process_task(engine, handlers=app.handlers(), task=claim(engine))
    for step in ("sales", "legal"):
        clock.advance(20)
        engine.answer_question(task_id=task_id, step=step, answer=True, actor="ann")
    assert dict(bars(engine, clock, task_id, 12)) == {
        "✓ build": "▇▇▇▇",
        "✓ sales": "    ────◆",
        "✓ legal": "    ───────◆",
        "? boss": "    ────────",
    }
    clock.advance(20)
    process_task(engine, handlers=app.handlers(), task=claim(engine))
    assert dict(bars(engine, clock, task_id, 10)) == {
        "✓ build": "▇▇",
        "✓ sales": "  ──◆",
        "✓ legal": "  ────◆",
        "◷ boss": "  ──────",
        "✓ ship": "        ▇▇",
    }
