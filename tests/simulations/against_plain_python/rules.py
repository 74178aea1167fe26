"""The accepted differences between a task and a plain function.

Each value is the bold sentence of one paragraph in docs/explanation/how-replay-works.md. The judge names a rule wherever it allows
for it, and allows for nothing else.
"""

from enum import StrEnum


class Rule(StrEnum):
    CODE_RUNS_AGAIN = "The code between steps runs again in every replay."
    CHANGES_ARE_LOST = "What a step changes outside its result is gone in a replay."
    VALUES_ARE_COPIES = "Results and parameters are copies, and do not keep the identity of objects."
    SETS_HAVE_NO_ORDER = "A stored set can come back in another order."
    STEPS_ARE_RETRIED = (
        "A step that raises is tried again, and after its last attempt the function gets `StepFailed`."
    )
    CAUSES_ARE_REBUILT = (
        "In a replay, the exception of a failed step is rebuilt, and may lack some of its data."
    )
    GENERATORS_ARE_CONSUMED = "dura does not store what a generator yields."
    FAILURES_NAME_THEIR_ROOT = (
        "A failed task reports the original exception, not the `StepFailed` or exception group around it."
    )
    FINALLY_PRECEDES_A_RETRY = "The steps in a `finally` block run even if the task is then retried."
    CANCELLATION_IS_FINAL = (
        "After a cancellation, the function cannot run steps, spawn or publish, not even in `finally`."
    )
    LATE_UNDO_STEPS = "After a cancellation, an async function cannot register further undo steps."
    EXIT_STEPS_WAIT = "If an exception that could lead to a retry ends a `with ctx.on_exit(...)` block, dura postpones the block's step."
    BRANCHES_INTERLEAVE = (
        "Child tasks and concurrent branches can run in another order than they would in plain Python."
    )
