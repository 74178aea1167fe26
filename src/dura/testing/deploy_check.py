"""Implements `check_deploy`, which does in a test what `dura replay` does on the command line."""

from collections.abc import Iterable
from pathlib import Path

from dura.app.application import Dura
from dura.app.definitions import store_override
from dura.base.argument_checks import check_path
from dura.parsing.durations import Duration
from dura.records.dry_run import DeployReport
from dura.redaction import Redaction
from dura.testing.temporary_stores import TemporaryStores
lazy from dura.app.dry_run.check_deploy import replay_tasks
lazy from dura.monitor.dry_run_report import report_lines


class UnsafeDeploy(AssertionError):  # noqa: N818 - a failed test
    """`check_deploy` could not rule out that the new code makes a stored task repeat an effect or get stuck.

    Attributes:
        report: The `DeployReport`, which has the findings.
    """

    def __init__(self, report: DeployReport) -> None:
        super().__init__("\n".join(report_lines(report)))
        self.report = report


def check_deploy(
    app: Dura,
    *,
    store: str | Path | None = None,
    filter: str = "",  # noqa: A002
    allow: Iterable[str] = (),
    timeout: Duration = 10.0,
) -> DeployReport:
    """Replay a store's unfinished tasks against the code of `app`, as `dura replay` does.

    The check calls no step and writes nothing. Unlike the command, this function leaves the rest of the
    process alone. It therefore cannot stop the code between steps from writing through a thread or a
    `DurableEngine` of its own.

    It checks only the code up to where each task stands. A task that asks before its undo steps is judged by
    what the answer `again` would do. If its function would fail unexpectedly again, it is undecided. For a
    task without a context, the check only compares the stored arguments with the function's parameters.

    These kinds of findings are unsafe. To accept a finding, pass the name that its entry mentions to `allow`.
    But if a task would wait for corrected code at a new step, you must say in the code what that step is.

    - `renamed`: A new step or spawn would be made in the place of one that the task has finished or begun.
      Allow the new step.
    - `inserted`: A new call would be made before something that the task has recorded. Allow the new step, or
      `restart`.
    - `past_rounds`: One line, as in a loop, would make several new calls before something that the task has
      recorded. Allow the new steps.
    - `removed_patch`: The code no longer calls a `ctx.patched` that is false for the task. The task has stored
      that answer, or it began before another task stored the patch as its first call. Allow the patch.
    - `asked_again`: A question would be asked again, because it has changed or has another name. Allow the
      question.
    - `waits_again`: A sleep or another wait would begin again, because it has another name. Allow the new
      wait.
    - `stranded`: The task waits for an event or a message that the code does not wait for. Allow the old
      wait.
    - `lost_undo`: The task has registered an undo step, but the new code does not register it before the
      place that the task has reached. Allow the undo step.
    - `unknown_name`: The application has no task of this name. Allow the task.
    - `unfit`: Parameters, a stored result or the result of a child do not fit. For a child, allow its spawn.
    - `unfit_message`: An unread message would be set aside. Allow the receive.

    These kinds are undecided:

    - `needs_result`, `raises`, `writes` and `hangs`: The replay ends early, because the function needs the
      result of a new call, raises an exception, writes through `app.engine` or a transaction, or exceeds the
      timeout. Allow the task. Beyond the place that the task has reached, only a hang or an unintended
      exception counts as undecided. After three tasks of one name have hung, the other tasks of that name
      count as undecided without being replayed.
    - `unreadable`: The task's rows are damaged.

    These kinds are safe:

    - `removed`: A recorded call is not made any more.
    - `needs_result`, if the step has `new=True`. The finding says whether the code below was checked with guessed
      results. An exception there is undecided, unless it is an expected failure that the function raises in
      only one branch.

    Args:
        app: The application whose code is checked.
        store: The file or address of the store. The default is the application's store, which in a `Sandbox`
            is the sandbox's store.
        filter: A filter that chooses the tasks to replay. By default, all unfinished tasks are replayed.
        allow: The whole names of the steps, patches or tasks whose findings you accept. `*` stands for any
            text.
        timeout: How long a function may take between two calls of the context before its task counts as
            undecided, as a duration. The default is 10 seconds.

    Returns:
        The report, if the deploy is safe.

    Raises:
        UnsafeDeploy: An effect could repeat, a task could get stuck, or the check cannot decide.
        StoreError: The store does not exist, or cannot be read.
    """
    clock = None
    if store is None and isinstance(sandbox := store_override.of_sandbox(), TemporaryStores):
        # Prefer the open store: `app.engine` would register `app` as the sandbox's newest version.
        database = (sandbox.opened.get(app.path) or app.engine).database
        store, clock = database.address, database.options["clock"]
    report = replay_tasks(
        app, check_path(app.path if store is None else store, "store"), filter=filter, allow=allow, timeout=timeout,
        redaction=Redaction.from_environment(), clock=clock, is_command=False,
    )  # fmt: skip
    if not report.is_safe:
        raise UnsafeDeploy(report)
    return report
