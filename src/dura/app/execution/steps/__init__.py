"""The life of a step: the checks before it, the call of its function, its retries, and the saving of its outcome.

Begin at `step_attempt`. `steps` owns their state.
"""
