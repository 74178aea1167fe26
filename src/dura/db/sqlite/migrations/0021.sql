-- Version 21: a task without a context no longer waits for other tasks, and a requeue marks the children that it replaces.
ALTER TABLE tasks ADD COLUMN replaced_at TEXT;

-- Such a task that waits, or has children and has waited, would start from the top and spawn its children again. So it fails here.
-- A copy from `dura rerun` has the results of its original, and no `undoes` before its first execution.
CREATE TABLE dura_waiting_jobs AS
SELECT t.task_id, t.last_attempt_run AS run_id, t.queue, t.task_name, t.state, t.parent_id, t.parent_step, t.enqueue_at,
       CASE WHEN t.has_place = 1 THEN t.limit_key END AS held_key, strftime('%Y-%m-%dT%H:%M:%f000+00:00', 'now') AS failed_at,
       'this task has no `ctx`, and had begun to wait for another task before the upgrade to dura 4.0, which does not allow that. '
       || 'Its children continue. A requeue would start it from the top, and spawn them again.' AS message
FROM tasks t WHERE t.terminal_at IS NULL AND t.undoes = 0 AND t.ending IS NULL AND t.first_started_at IS NOT NULL AND (
    EXISTS (SELECT 1 FROM waits w WHERE w.task_id = t.task_id AND w.kind = 'task')
    OR EXISTS (SELECT 1 FROM checkpoints c WHERE c.task_id = t.task_id AND (
        c.awaited = 1 OR (c.kind IN ('result', 'failed_result') AND t.copied_from IS NULL
                          AND EXISTS (SELECT 1 FROM tasks child WHERE child.parent_id = t.task_id)))));

UPDATE tasks SET state = 'failed', terminal_at = j.failed_at, has_place = NULL FROM dura_waiting_jobs j WHERE tasks.task_id = j.task_id;
UPDATE runs SET state = 'failed', failed_at = j.failed_at, claim_expires_at = NULL, sleep_cause = NULL, wake_event = NULL,
    failure_reason = '{"type":"InvalidRunState","class":"dura.errors.InvalidRunState","message":"' || j.message || '","final":true,"by_upgrade":true}',
    error_type = 'InvalidRunState', uses_attempt = 1, is_final = 1, gave_up = 0
FROM dura_waiting_jobs j WHERE runs.run_id = j.run_id;
DELETE FROM waits WHERE task_id IN (SELECT task_id FROM dura_waiting_jobs);

-- The tasks that wait for them look again, and any pool passes on an expired slot.
UPDATE runs SET available_at = (SELECT min(enqueue_at) FROM dura_waiting_jobs) WHERE state = 'sleeping' AND wake_event IS NOT NULL AND run_id IN (
    SELECT run_id FROM waits WHERE event_name IN (
        SELECT 'dura.ended:' || task_id FROM dura_waiting_jobs UNION SELECT 'dura.children:' || parent_id || '/' || parent_step FROM dura_waiting_jobs));

INSERT INTO dura_slots (kind, holder, limit_key, renewed_at)
SELECT 'held', run_id, held_key, '2000-01-01T00:00:00.000000+00:00' FROM dura_waiting_jobs WHERE held_key IS NOT NULL ON CONFLICT DO NOTHING;

INSERT INTO dura_counts AS c (queue, task_name, state, tasks)
SELECT queue, task_name, state, sum(tasks)
FROM (SELECT queue, task_name, state, -1 AS tasks FROM dura_waiting_jobs UNION ALL SELECT queue, task_name, 'failed', 1 FROM dura_waiting_jobs) moves
WHERE true GROUP BY queue, task_name, state
ON CONFLICT (queue, task_name, state) DO UPDATE SET tasks = c.tasks + excluded.tasks;

INSERT INTO failure_counts AS c (period, error, task_name, tasks, attempts, first_at, last_at, last_run, message)
SELECT period, 'InvalidRunState', task_name, count(*), count(*), min(failed_at), max(failed_at), max(run_id), min(message)
FROM (SELECT '' AS period, * FROM dura_waiting_jobs UNION ALL
      SELECT substr(failed_at, 1, 15) || CASE WHEN substr(failed_at, 16, 1) < '5' THEN '0' ELSE '5' END, * FROM dura_waiting_jobs) failures
WHERE true GROUP BY period, task_name
ON CONFLICT (period, error, task_name) DO UPDATE SET
    tasks = c.tasks + excluded.tasks, attempts = c.attempts + excluded.attempts, last_at = excluded.last_at, last_run = excluded.last_run, message = NULL;

DROP TABLE dura_waiting_jobs;
DROP INDEX waits_blocking;

-- With the PRAGMA, an application's broken view does not prevent the change.
PRAGMA writable_schema = ON;
ALTER TABLE waits DROP COLUMN blocking_claim;
ALTER TABLE waits DROP COLUMN resuming;
ALTER TABLE checkpoints DROP COLUMN awaited;
PRAGMA writable_schema = OFF;

-- A schedule stores its default.
UPDATE dura_schedules SET value = json_replace(value, '$.missed', 'once')
WHERE CASE WHEN json_valid(value) THEN json_type(value, '$.missed') = 'null' END;

-- A result that an operator gives to an unfinished step gets the provenance of that step's last call.
ALTER TABLE dura_calls ADD COLUMN code TEXT;
ALTER TABLE dura_calls ADD COLUMN role TEXT;
