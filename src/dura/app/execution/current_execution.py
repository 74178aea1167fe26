"""Finds the run and the step that the calling code belongs to, from context variables.

Transactions and messages need this at every call, so the module imports nothing that runs tasks.
"""

from contextvars import ContextVar, copy_context
from typing import Any, Final

from dura.app.definitions import store_override
lazy from dura.app.execution.execution import Execution

context_of_run: Final = store_override.context_of_run


_OWN: Final = "dura_"
"""The name prefix of dura's own context variables.

They are not restored for undo steps, because their values belong to the replay, which has ended by then.
"""

in_function: Final[ContextVar[Execution | None]] = ContextVar("dura_in_function", default=None)
"""The run whose task function is executing, if that function takes a context.

Unlike `context_of_run`, this variable is not set for the hooks around the function.
"""


def run_in_context() -> Execution | None:
    """Return the run that the calling code belongs to, or None outside a task or after that run has ended.

    `CallingCode.is_outlived` decides when a leftover thread stops belonging to its run.
    """
    if (context := context_of_run.get()) is None:
        return None
    run: Execution = context._run  # noqa: SLF001 - a context has no public names but its calls
    return None if run.caller.is_outlived() else run


def records_transactions(run: Execution) -> bool:
    """Whether a spawn or send that the calling code makes in a transaction gets a record, like any other.

    Otherwise only `Spawns.next_key` can recognise it. Releases before 3.0 stored nothing but that key. The
    hooks around a function that is replayed run in each execution, and may make other calls each time.
    """
    if run.replay.history.begun_before_3 or run.lifecycle.is_reported or run.lifecycle.has_returned:
        return False
    return in_function.get() is run or not run.caller.is_replayed()


def meta_of(run: Execution | None) -> str:
    """The metadata (JSON) that a spawn inherits from a run; empty if there is none."""
    return "" if run is None else run.claim.settings.meta


def scope_in_context() -> str:
    """Return the name prefix (from `ctx.scope`) for the spawns that the calling code makes in the current run."""
    context = context_of_run.get()
    return "" if context is None else str(context._prefix)  # noqa: SLF001 - a context has no public names but its calls


def application_variables() -> dict[ContextVar[Any], Any]:
    """Return the context variables that are set now, without dura's own."""
    return {each: value for each, value in copy_context().items() if not each.name.startswith(_OWN)}
