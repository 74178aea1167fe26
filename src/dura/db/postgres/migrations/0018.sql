-- Version 18: whether a task's function has been called.

ALTER TABLE tasks ADD COLUMN first_claim bigint;

-- Tasks that workers have only deferred.
UPDATE tasks SET first_claim = 0
WHERE terminal_at IS NULL AND first_started_at IS NOT NULL AND attempts = 1 AND owed IS NULL
  AND EXISTS (SELECT 1 FROM runs r WHERE r.run_id = tasks.last_attempt_run AND r.state != 'running' AND r.deferrals > 0
              AND r.reclaims = 0 AND r.activity IS NULL)
  AND NOT EXISTS (SELECT 1 FROM checkpoints c WHERE c.task_id = tasks.task_id)
  AND NOT EXISTS (SELECT 1 FROM step_attempts a WHERE a.task_id = tasks.task_id)
  AND NOT EXISTS (SELECT 1 FROM waits w WHERE w.task_id = tasks.task_id);
