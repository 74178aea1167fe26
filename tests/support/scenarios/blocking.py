"""Blocking waits that a test makes through the store, and the claim of a pool that is at its bound."""

from dataclasses import replace
from functools import partial

from dura.base.reserved_names import end_of_task
from dura.store import blocking
from dura.store.claims.claim_by_name import AwaitedRuns, ShortSearch
from dura.store.claims.claim_runs import ClaimRequest
from dura.store.waits.waits import Wait

REQUEST = ClaimRequest(worker_id="w", lease_seconds=3_600, queues=None, max_priority=None)


def begin_wait(engine, parent, child_id):
    """Let the claimed task `parent` wait for a task, and return the wait."""
    wait = Wait(
        run_id=parent.run_id,
        token=parent.claim_token,
        task_id=parent.task_id,
        step=f"result of {child_id}",
        **end_of_task(child_id)._asdict(),
        timeout_seconds=None,
        lease_seconds=None,
    )
    assert engine.database.write(partial(blocking.advance, wait=wait)).outcome is None
    return wait


def end_wait(engine, wait):
    """Return the outcome of a wait, or None if its run may not continue yet."""
    return engine.database.write(partial(blocking.advance, wait=wait)).outcome


def claim_at_the_bound(engine, held_back, others, request=REQUEST):
    """Claim as a new pool does that holds back the tasks of one name, and also has the names in `others`."""
    only = ShortSearch(engine.database, others, lambda: False).find(request)
    first = AwaitedRuns(frozenset({held_back, *others}), frozenset({held_back}))
    return engine.claim_next(replace(request, only=only, first=first))
