"""Acting as the handler of a claimed task, without one."""

from contextlib import contextmanager

from dura.current import CurrentClaim, current


@contextmanager
def holding(engine, task):
    """Make the task's claim the current one inside the block."""
    before = current.set(claim := CurrentClaim(engine, task))
    try:
        yield claim
    finally:
        claim.notes.forget_steps()
        current.reset(before)
