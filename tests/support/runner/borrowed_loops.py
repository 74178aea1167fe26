"""`--borrowed-loop`: runs the tests' async tasks on a loop of asyncio or uvloop that dura has borrowed, as under `aworkers`."""

from contextlib import ExitStack, contextmanager
from functools import partial, wraps

import pytest
from anyio.from_thread import start_blocking_portal

from dura import Dura
from dura.app.application import CONCURRENCY
from dura.app.definitions import store_override
from dura.workers.aio.event_loop import borrowing
from dura.workers.aio.serving_hooks import ServingHooks


class BorrowedLoops:
    """A plugin of pytest."""

    def __init__(self, library):
        self._library = library

    def pytest_collection_modifyitems(self, items):
        items[:] = [item for item in items if not _is_ordinary_in_a_sandbox(item)]

    @pytest.fixture(autouse=True)
    def _borrowed_loops(self):
        new_loop = pytest.importorskip(self._library).new_event_loop
        with pytest.MonkeyPatch.context() as patch, ExitStack() as loans:
            patch.setattr(Dura, "workers", _through_aworkers(Dura.workers, new_loop))
            for module in ("sandbox_loops", "aio.async_runs"):
                patch.setattr(f"dura.workers.{module}.new_loop", partial(_borrowed, new_loop, loans))
            yield


def _is_ordinary_in_a_sandbox(item):
    """Such a case of `both_kinds` uses neither a loop nor a pool."""
    parameters = item.callspec.params if hasattr(item, "callspec") else {}
    return parameters.get("kind") == "ordinary" and "sandbox" in item.fixturenames


def _through_aworkers(workers, new_loop):
    """A `workers` that enters `aworkers` on another thread, since the test's own thread blocks."""

    @wraps(workers)
    def replacement(app, *args, **options):
        if store_override.of_sandbox():  # There, `aworkers` would start nothing.
            return workers(app, *args, **options)
        return _on_thread(app.aworkers(*args, **{"concurrency": CONCURRENCY, **options}), new_loop)

    return replacement


@contextmanager
def _on_thread(block, new_loop):
    with (
        start_blocking_portal(backend_options={"loop_factory": new_loop}) as portal,
        portal.wrap_async_context_manager(block),
    ):
        yield


def _borrowed(new_loop, loans):
    """A loop for a sandbox or for `run`, which create their own."""

    async def borrow():
        loans.enter_context(borrowing())

    loop = new_loop()
    loop.run_until_complete(borrow())
    loop.hooks = ServingHooks()
    return loop
