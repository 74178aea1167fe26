-- Version 8: facts that a later run needs, and that earlier versions derived from the spelling of names and values.

ALTER TABLE tasks ADD COLUMN scheduled_for TEXT;  -- the due time for which a schedule has spawned it
ALTER TABLE tasks ADD COLUMN restarts INTEGER NOT NULL DEFAULT 0;
ALTER TABLE tasks ADD COLUMN first_params TEXT;   -- JSON: what a child was spawned with, once a restart has replaced its params
ALTER TABLE tasks ADD COLUMN by_name INTEGER NOT NULL DEFAULT 0;
                                                  -- 1: spawned through the engine, and no definition has filled in its options
ALTER TABLE tasks ADD COLUMN kept_for TEXT;       -- the task that would spawn it again if cleanup removed it
ALTER TABLE tasks ADD COLUMN owed TEXT;           -- JSON: the undo steps that its function has registered

ALTER TABLE checkpoints ADD COLUMN kind TEXT;     -- see OutcomeKind; NULL: a plain value
ALTER TABLE checkpoints ADD COLUMN was TEXT;      -- the name by which older code knows the step
ALTER TABLE checkpoints ADD COLUMN child_id TEXT; -- the task that a spawn has returned

ALTER TABLE waits ADD COLUMN unreached INTEGER;   -- 1: the function was parked without getting to this wait

CREATE TABLE step_attempts (                      -- a step whose function has failed, asked for a pause, or overrun its time
    task_id      TEXT NOT NULL,
    step_name    TEXT NOT NULL,                   -- empty: the code between the steps
    failures     INTEGER NOT NULL DEFAULT 0,
    pauses       INTEGER NOT NULL DEFAULT 0,      -- how often it has raised RetryAfter
    due_at       TEXT,                            -- when it may be called again; NULL: now
    reason       TEXT,                            -- why it waits until then, in one line
    abandoned    INTEGER NOT NULL DEFAULT 0,      -- calls that have overrun their time and not returned since
    abandoned_at TEXT,                            -- when the last of them did
    abandoned_by TEXT,                            -- the worker whose process executes it

    PRIMARY KEY (task_id, step_name)
) STRICT;

-- Which tasks may still ask for the result of this one?
CREATE INDEX checkpoints_child ON checkpoints (child_id) WHERE child_id IS NOT NULL;

-- How many of a task's outcomes are not finished steps?
CREATE INDEX checkpoints_kind ON checkpoints (task_id, kind) WHERE kind IS NOT NULL;

-- The existing rows, by the rules of version 7.

UPDATE checkpoints SET kind = 'timeout' WHERE state IS NULL;

UPDATE checkpoints SET kind = CASE WHEN state GLOB '*, "undoes": true}}' THEN 'undo_failure' ELSE 'failure' END
WHERE state GLOB '{"dura.failed": {"type": *, "attempts": *';

UPDATE checkpoints SET kind = 'answer' WHERE state GLOB '{"answer": *, "by": *, "at": *, "question": *';

UPDATE checkpoints SET kind = 'group' WHERE state GLOB '{"dura.group": {"step": *';

UPDATE checkpoints SET kind = CASE WHEN state = '{"failed": []}' THEN 'group_result' ELSE 'failed_group' END
WHERE checkpoint_name GLOB 'result of *' AND state GLOB '{"failed": *' AND EXISTS (
    SELECT 1 FROM checkpoints g
    WHERE g.task_id = checkpoints.task_id AND g.checkpoint_name = substr(checkpoints.checkpoint_name, 11) AND g.kind = 'group');

UPDATE checkpoints SET kind = 'result'
WHERE checkpoint_name GLOB 'result of *' AND (state GLOB '{"state": "completed", "value": *' OR state = '{"state": "removed"}');

UPDATE checkpoints SET kind = 'failed_result'
WHERE checkpoint_name GLOB 'result of *'
AND (state GLOB '{"state": "failed", "value": *' OR state GLOB '{"state": "cancelled", "value": *');

-- The step of a spawn has the child's key or name, after its scope.
UPDATE checkpoints SET kind = 'spawn', child_id = trim(state, '"')
WHERE length(state) < 100 AND EXISTS (
    SELECT 1 FROM tasks c WHERE c.task_id = trim(checkpoints.state, '"')
    AND substr('/' || checkpoint_name, -length(COALESCE(c.idempotency_key, c.task_name)) - 1) = '/' || COALESCE(c.idempotency_key, c.task_name));

UPDATE tasks SET scheduled_for = substr(idempotency_key, -32)
WHERE idempotency_key GLOB 'schedule:*@????-??-??T??:??:??.??????+00:00';

UPDATE tasks SET scheduled_for = substr(idempotency_key, -25, 19) || '.000000+00:00'
WHERE idempotency_key GLOB 'schedule:*@????-??-??T??:??:??+00:00';

-- Failures count since the task last ended or restarted, and those of a poll since its last call that did not fail.
WITH reasons AS (
    SELECT r.task_id, r.attempt, r.state, r.failed_at, CASE WHEN json_valid(r.failure_reason) THEN r.failure_reason END AS reason
    FROM tasks t JOIN runs r ON r.task_id = t.task_id WHERE t.terminal_at IS NULL AND t.attempts > 1
), steps AS (
    SELECT task_id, attempt, failed_at, json_extract(reason, '$.step') AS step, json_extract(reason, '$.retry_after') AS pause,
           max(CASE WHEN state IN ('completed', 'cancelled') OR json_extract(reason, '$.final') IS NOT NULL THEN attempt ELSE 0 END)
               OVER (PARTITION BY task_id) AS last_end
    FROM reasons
)
INSERT INTO step_attempts (task_id, step_name, failures)
SELECT task_id, step, count(*) FROM steps s
WHERE typeof(step) = 'text' AND pause IS NULL AND attempt > last_end
AND NOT EXISTS (SELECT 1 FROM waits w WHERE w.task_id = s.task_id AND w.step_name = s.step AND w.asked_at >= s.failed_at)
GROUP BY task_id, step;

-- Some stores of version 7 have this index with its columns in another order.
DROP INDEX tasks_children;
CREATE INDEX tasks_children ON tasks (parent_id, parent_step, terminal_at) WHERE parent_id IS NOT NULL;
