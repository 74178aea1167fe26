"""Tools that test tasks without workers and without waiting.

A test that takes the pytest fixture `dura_sandbox` runs in a `Sandbox`:

```python
def test_an_order_is_receipted_a_day_after_its_approval(dura_sandbox):
    placed = order.spawn("o1", ["a"])
    dura_sandbox.drain()
    app.answer(placed, True)
    dura_sandbox.advance(days=1)
    assert placed.result() == "ch_o1"
```

When dura is installed, pytest loads its plugin `dura.pytest_plugin`, which provides the fixture. You need the
line `pytest_plugins = ["dura.testing"]` in `conftest.py` only if pytest's automatic loading of plugins is
off, for example through `PYTEST_DISABLE_PLUGIN_AUTOLOAD`.
"""

from __future__ import annotations

from collections.abc import Iterator

from dura.records.dry_run import DeployReport
from dura.testing.deploys import check_deploy as check_deploy
from dura.testing.replay_check import ReplayDiverged as ReplayDiverged
from dura.testing.sandbox import BaseSandbox

# Releases have `dura.testing` as the `__module__` of these two classes. If they were defined elsewhere and
# that attribute were assigned, `inspect.getsource` would not find them.


class Sandbox(BaseSandbox):
    """A context manager in which every `Dura` uses a temporary store, and a clock that only you move.

    Tasks that are not async run on the test's thread. Async tasks run on other threads, and get a new event
    loop each time their function starts. An async client belongs to one loop, so open such clients inside
    steps, or in a `serving` hook. With such a hook, the tasks share one loop. Progress and logs are stored when
    a task ends or waits, and not while it is running, so a test of progress needs real workers.

    **Results.** `handle.result()` drains the sandbox, and never waits:

    - If the task has failed, it raises `TaskFailed`, with your own exception as the cause.
    - If the task needs time, an answer, a message or an event, it raises `EventTimeout` at once.
    - If the task or one of its children waits for another attempt, it raises `EventTimeout`, which names the
      step or the function, and has its last exception as the cause.
    - If the task or one of its children asks before its undo steps, it raises `EventTimeout`, which says so and
      has the exception as the cause. Continue with `app.answer(handle, "again")`, or with `"fail"`.

    These causes are for the test's code. Code inside a task gets the same causes as it does with real
    workers. `handle.stream()` drains too. If the task has to wait, it yields the items so far, and then
    raises `EventTimeout`.

    **Immediate mode.** While `immediate` is true, these rules apply:

    - `spawn`, `aspawn` and Django's `enqueue` return when the task has ended or has to wait. The result of
      `enqueue` already has the final status.
    - A task that another task spawns runs when the first task has ended or has to wait, and before the test's
      own call returns.
    - After an exception, further attempts follow without pauses. The exception is logged, and only `result()`
      raises it.
    - If the test answers a question, emits an event, sends a message or calls `cancel`, the task continues
      before the call returns.
    - A task that meets a delay, a sleep, `RetryAfter`, a rate or debouncing waits for `advance`, because the
      clock does not move by itself.
    - A task that is spawned in a transaction runs after the commit, and never after a rollback. The sandbox
      notices the commits of `app.transaction()`, of Django's `atomic()` and of SQLAlchemy. Call `drain` after
      a commit that you make directly on a connection of `sqlite3` or psycopg.

    **Transactions.** A task that is spawned through `app.using(connection)` can run after the commit. With a
    SQLAlchemy `Session` that is bound to the test's open `Connection`, it can run after `session.commit()`.
    To follow your transaction, the sandbox attaches a temporary file to an SQLite connection. On PostgreSQL,
    it uses a temporary table and one more connection. The sandbox accepts a connection to any database, so a
    test cannot tell you that your real store is in another database than the connection.

    **Mocks.** A mock of `unittest.mock` may stand for a step's function. It has no annotation, so the step
    returns what the mock returns, also in replays, if that is another mock or a value of any type that dura can
    store. With `Step(returns=...)`, the value must have that type. If a real function of a step or a task
    returns a mock, its result is None, provided that its annotation allows None.

    **freezegun.** It changes the time that your own code reads, and not the sandbox's clock. Set `now` if
    the two must agree. Timeouts of steps and asyncio's timers keep running in real time.

    **Django.** A `TestCase`, or a test with pytest-django's `db`, never commits. A task can therefore run
    when your outermost `atomic()` block has ended, or at once if you spawn it outside of such a block.
    Callbacks of `transaction.on_commit` still need `captureOnCommitCallbacks(execute=True)`.

    A task that is not async sees the test's rows, because it uses the test's connection. So does an async
    task that uses the async ORM or `sync_to_async`. A task sees only committed rows if it uses the ORM in
    `asyncio.to_thread`, or if an async test calls `drain` or `spawn`. Test these two cases with
    `TransactionTestCase` or `django_db(transaction=True)`.

    Args:
        now: The time at which the clock starts. The default is 1 January 2026, 09:00 UTC.
        immediate: If true, each task runs as soon as it is spawned and committed.

    Attributes:
        now: The present time of all stores in the sandbox.
        immediate: Whether the sandbox is in immediate mode. A test may change it.
        run_schedules: While this is true, which is the default, the schedules of the applications that the
            test has used spawn their tasks.
    """


class UnsafeDeploy(AssertionError):  # noqa: N818 - a failed test
    """`check_deploy` has found that a stored task could repeat an effect or get stuck, or could not decide.

    Attributes:
        report: The `DeployReport`, which has the findings.
    """

    def __init__(self, report: DeployReport) -> None:
        from dura.presentation.dry_run import report_lines

        super().__init__("\n".join(report_lines(report)))
        self.report = report


try:
    import pytest
except ImportError:  # `Sandbox` works without pytest.
    pass
else:
    # For `pytest_plugins = ["dura.testing"]`. Without that line, the fixture comes from `dura.pytest_plugin`.
    @pytest.fixture
    def dura_sandbox() -> Iterator[Sandbox]:
        """Stores for one test, and a clock that the test moves."""
        with Sandbox() as sandbox:
            yield sandbox
