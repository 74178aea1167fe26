"""A sandbox and an application for each test, and a record of what its functions did."""

from collections.abc import Iterator

import pytest

from dura import Dura, DurableEngine
from dura.testing import Sandbox
from support.processes.sandboxes import sandbox_on
from support.scenarios.blocked_loops import watching_loops
lazy from support.postgres.server import LocalServer


@pytest.fixture(scope="module")
def loop_blockers(pytestconfig: pytest.Config) -> Iterator[set[str]]:
    """The functions of dura that have waited for a store on an event loop during this test."""
    with watching_loops(on_server=pytestconfig.getoption("--postgres")) as found:
        yield found


@pytest.fixture(autouse=True)
def _no_blocked_loop(loop_blockers: set[str]) -> Iterator[None]:
    loop_blockers.clear()
    yield
    assert not loop_blockers, (
        "dura has waited for the store on an event loop: see support/scenarios/blocked_loops.py"
    )


@pytest.fixture
def sandbox(server: LocalServer | None) -> Iterator[Sandbox]:
    """Stores of the test's own, which must be sound at its end."""
    with sandbox_on(server) as sandbox:
        yield sandbox
        for apps in sandbox._apps.values():
            assert apps[0].engine.check() == ()


@pytest.fixture
def real(path, clock):
    """An application outside of a sandbox, for tests with workers."""
    app = Dura(path)
    app.use(DurableEngine(path, clock=clock))
    yield app
    assert app.engine.check() == ()
    app.engine.close()


@pytest.fixture
def app(sandbox: Sandbox) -> Dura:
    return Dura("app.db")


@pytest.fixture
def done() -> list[object]:
    """What the functions of the test have done, in order."""
    return []
