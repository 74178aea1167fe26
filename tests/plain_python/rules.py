"""The accepted differences between a task and a plain function.

Each value is the bold sentence of one item in docs/explanation/plain-python.md. The judge names a rule wherever it allows for
it, and allows for nothing else.
"""

from __future__ import annotations

from enum import StrEnum


class Rule(StrEnum):
    CODE_RUNS_AGAIN = "The code between steps runs again in every replay."
    CHANGES_ARE_LOST = "What a step changes outside its result is gone in a replay."
    VALUES_ARE_COPIES = (
        "Results and parameters are copies, in which an object that appears twice has become two."
    )
    SETS_HAVE_NO_ORDER = "A stored set can come back in another order."
    STEPS_ARE_RETRIED = (
        "A step that raises is tried again, and after its last attempt the function gets `StepFailed`."
    )
    CAUSES_ARE_REBUILT = "In a replay, the cause of a failure has only its class, its small arguments and attributes, and its own causes."
    GENERATORS_ARE_CONSUMED = (
        "A generator function that is a step or a task is run to its end, if nothing needs its result."
    )
    SPAWNS_HAPPEN_ONCE = "A new attempt of a step does not repeat a spawn of an earlier attempt."
    FAILURES_NAME_THEIR_ROOT = (
        "A task that a step or an exception group has failed is reported with the error inside it."
    )
    FINALLY_PRECEDES_A_RETRY = "The steps in a `finally` block run even if the task is then retried."
    CANCELLATION_IS_FINAL = (
        "After a cancellation, the function cannot run steps, spawn or publish, not even in `finally`."
    )
    LATE_UNDO_STEPS = "After a cancellation, an async function cannot register further undo steps."
    EXIT_STEPS_WAIT = (
        "If an exception that would be retried leaves a `ctx.on_exit` block, its step is put off."
    )
    BRANCHES_INTERLEAVE = "Children and concurrent branches can take turns in another order."
