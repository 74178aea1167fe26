"""An application whose tasks a real pool has registered."""

from collections.abc import Iterator
from contextlib import contextmanager

from dura import Context, Dura, Limit
from support.stores.stores import Address


@contextmanager
def registered(path: Address) -> Iterator[Dura]:
    """The application, after its pool has stopped."""
    app = Dura(path)

    @app.task(queue="mail", priority=3, limit=Limit("{order}"), deadline=3600)
    def send_invoice(
        ctx: Context,
        order: str,
        copies: int = 1,
        rate: float | None = None,
        password: str = "hunter2",
    ) -> str:
        """Send an invoice."""
        return f"{order} {copies} {rate}"

    @app.task
    def tidy_up() -> None: ...

    try:
        with app.workers():
            pass
        yield app
    finally:
        app.engine.close()
