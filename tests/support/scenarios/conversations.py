"""A task in the middle of a conversation."""

from dura import Context, Dura, DurableEngine, Handle
from support.scenarios import stalled
from support.stores.stores import rows


def application(engine: DurableEngine, *, interrupted: bool = False) -> Dura:
    """`interrupted`: the run loses its claim during the answer to `two`, and sleeps for a while."""
    app = Dura(engine.db_path)
    app.use(engine)

    @app.task(queue=stalled.QUEUE)
    def chat(ctx: Context, turns: int) -> list[str]:
        def answer(text: str) -> str:
            ctx.publish(text)
            if interrupted and text == "two":
                ctx._run.store.flush()
                [(run_id,)] = rows(
                    engine.db_path, "SELECT last_attempt_run FROM tasks WHERE task_id = ?", ctx.task_id
                )
                engine.defer_run(run_id=run_id)
            ctx.publish("!")
            return text

        ctx.publish("hello")
        return [ctx.step(f"answer {n}", answer, ctx.receive(f"message {n}", str)) for n in range(turns)]

    return app


def begin(engine: DurableEngine) -> Handle[list[str]]:
    """It has answered `one`, has published half of its answer to `two`, and has not read `three`."""
    app = application(engine, interrupted=True)
    handle: Handle[list[str]] = app.tasks["chat"].spawn(3)
    for text in ("one", "two", "three"):
        handle.send(text, key=text)
    stalled.work(engine, app)
    return handle


def finished(engine: DurableEngine) -> Handle[list[str]]:
    """It has answered all three."""
    handle = begin(engine)
    engine.wake_task(handle.task_id)
    stalled.work(engine, application(engine))
    assert handle.status() == "completed"
    return handle
