"""An order that ends with the warning `undo_left`."""

from dura import Context, Dura, GiveUp, Step, StepFailed, process_task


def drain(app: Dura) -> None:
    while task := app.engine.claim_task(worker_id="w"):
        process_task(app.engine, handlers=app.handlers(), task=task)


def order_with_undo_left(app: Dura, state: str = "cancelled") -> str:
    """Return the id of an order that has ended without its undo steps `refund` and `release`."""
    cards: list[str] = []

    @app.task(name="order", attempts=1, ask_before_undo=True)
    def order(ctx: Context) -> None:
        ctx.on_failure("close", int)
        try:
            ctx.step(Step("card", attempts=1), cards.pop)
        except StepFailed:
            ctx.on_failure("refund", int)
            ctx.on_failure("release", int)
            raise
        ctx.wait_for_event("sold out")
        raise GiveUp("sold out")

    handle = order.spawn()
    drain(app)
    cards.append("visa")
    app.answer(handle, "again")
    drain(app)
    if state == "cancelled":
        handle.cancel()
    else:
        app.emit("sold out")
    drain(app)
    app.answer(handle, "fail")  # The function no longer reaches those steps, so the order has asked.
    drain(app)
    assert handle.status() == state
    return handle.task_id
