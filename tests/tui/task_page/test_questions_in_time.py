"""The timeline draws each question from when it was asked to when it was answered."""

from datetime import timedelta

from dura import Context, Dura, DurableEngine, Question, process_task
from dura.monitor import Monitor
from dura.monitor.format.cells import plain
from dura.records import Want
from dura_tui.views import timeline
from support.stores.claims import claim
from support.stores.clocks import ManualClock
from support.stores.stores import Address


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

    def drawn() -> dict[str, str]:
        with Monitor(path, clock=clock) as monitor:
            detail = monitor.snapshot(Want(task_id=task_id)).task
        assert detail is not None
        of = timeline.Scale(begun, begun + timedelta(seconds=100))
        tracks = timeline.tracks(detail, clock())
        return {plain(each.label): plain(timeline.draw(each, of, 10)) for each in tracks}

    begun, task_id = clock(), release.spawn().task_id
    process_task(engine, handlers=app.handlers(), task=claim(engine))
    for step in ("sales", "legal"):
        clock.advance(20)
        engine.answer_question(task_id=task_id, step=step, answer=True, actor="ann")
    assert drawn() == {
        "◐ attempt 1 sleeping": "━━────    ",
        "✓ build": "━━        ",
        "✓ legal": "  ────    ",
        "✓ sales": "  ──      ",
        "◆ boss": "  ────  ┊ ",
    }
    clock.advance(20)
    process_task(engine, handlers=app.handlers(), task=claim(engine))
    assert drawn() == {
        "✓ attempt 1 completed": "━━──────━━",
        "✓ build": "━━        ",
        "✓ sales": "  ──      ",
        "✓ legal": "  ────    ",
        "◷ boss": "  ──────  ",
        "✓ ship": "        ━━",
    }
