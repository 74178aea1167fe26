-- Version 17: facts that keep a replay from doing harm in silence.

-- JSON, for a call that later attempts must not take for their own: a spawn or a send on the failure path, or a write to make again.
ALTER TABLE checkpoints ADD COLUMN failure_path TEXT;

-- JSON: where the task stood when it was requeued, for ctx.patched.
ALTER TABLE tasks ADD COLUMN requeued_from TEXT;

-- In a rolling deploy, older pools leave a task to those whose code has stored its patch as true.
ALTER TABLE checkpoints ADD COLUMN patched_by TEXT;
ALTER TABLE dura_pools ADD COLUMN fingerprints TEXT;
ALTER TABLE dura_pools ADD COLUMN draining_at TEXT;

-- A process that is killed after it was asked to stop has not crashed.
ALTER TABLE dura_pools ADD COLUMN stop_asked_at TEXT;

-- JSON: why a `serving` hook of the pool cannot open. Such a pool still looks for the tasks that have to undo their steps.
ALTER TABLE dura_pools ADD COLUMN serving_failure TEXT;
CREATE INDEX tasks_undoing ON tasks (task_name) WHERE ending IS NOT NULL AND terminal_at IS NULL;

CREATE TABLE dura_discrepancies (  -- a task has dropped or repeated work, or has got an outcome for other input
    task_id   TEXT NOT NULL,
    kind      TEXT NOT NULL,
    step_name TEXT NOT NULL,       -- empty if it is about the whole task
    restarts  INTEGER NOT NULL,    -- those of the task at that time
    noted_at  TEXT NOT NULL,
    child_id  TEXT,                -- the task that a changed item of a map has got
    unused    TEXT,                -- JSON: what the call has passed

    PRIMARY KEY (task_id, kind, step_name)
) STRICT;

-- Which tasks had a discrepancy lately?
CREATE INDEX dura_discrepancies_noted ON dura_discrepancies (noted_at);

-- Under a limit with only_running, priorities and paused queues decide which task gets the next slot.
ALTER TABLE waits ADD COLUMN line_queue TEXT;
ALTER TABLE waits ADD COLUMN line_priority INTEGER;
UPDATE waits SET (line_queue, line_priority) = (
    SELECT CASE WHEN t.limit_only_running = 1 THEN t.queue ELSE '' END, CASE WHEN t.limit_only_running = 1 THEN r.priority ELSE 0 END
    FROM tasks t JOIN runs r ON r.run_id = t.last_attempt_run WHERE t.task_id = waits.task_id
) WHERE step_name = 'dura.limit';
CREATE INDEX waits_for_places ON waits (event_name, line_queue, line_priority DESC) WHERE line_queue IS NOT NULL;
