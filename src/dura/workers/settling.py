"""What becomes of a run whose outcome the store does not take."""

from __future__ import annotations

from dura.engine import DurableEngine
from dura.log import logger_of
from dura.records import ClaimedTask
from dura.store.core.settlement import Settlement
from dura.store.operations.insisting import LastingError, Tries
from dura.stored_json.codec import encode

logger = logger_of("dura.workers")


class Unsettled:
    """An outcome that has to be written again. The handler is not run again for it."""

    def __init__(self, engine: DurableEngine, task: ClaimedTask) -> None:
        self._engine, self._task = engine, task
        self._tries = self._new_tries()

    def instead_of(self, settlement: Settlement, error: BaseException) -> Settlement | None:
        """What to write next after an error, perhaps after a pause. None: nothing helps, so the run is left to its lease."""
        task = self._task
        try:
            self._tries.note(error)
        except LastingError as lasting:
            logger.error("%s: task %s: %s", task.name, task.task_id, lasting)  # noqa: TRY400 - the message has the cause
            if settlement.result is None:
                return None
            self._tries = self._new_tries()
            reason = encode({"type": "NotStorable", "message": str(lasting), "final": True}, "the reason")
            return Settlement.of(task, reason=reason, retryable=False)
        return settlement

    def _new_tries(self) -> Tries:
        return Tries(self._engine.database, self._task.run_id, self._task.claim_token, "its outcome")
