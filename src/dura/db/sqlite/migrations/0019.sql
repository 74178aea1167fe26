-- Version 19: nothing is kept for programs of earlier releases, and rows that those wrote get today's shape.
-- Every statement leaves damaged JSON alone.

-- These guarded a file against programs of dura 1.3.0 and 2.0.0, and counted the tasks of 1.3.0.
DROP TRIGGER IF EXISTS runs_fence;
DROP TRIGGER IF EXISTS runs_fence_2;
DROP TRIGGER IF EXISTS counters_fence;
DROP TRIGGER IF EXISTS checkpoints_kind_given;
DROP TRIGGER IF EXISTS tasks_counted;
DROP TRIGGER IF EXISTS tasks_recounted;
DROP TRIGGER IF EXISTS tasks_uncounted;
DROP TRIGGER IF EXISTS runs_cause_given;
DROP TRIGGER IF EXISTS runs_cause_kept;
DROP TABLE IF EXISTS dura_fence;

-- dura 1.3.0 names the first index in each claim, and creates the second whenever it opens a file. Both must fail.
DROP INDEX IF EXISTS runs_claimable;
DROP INDEX IF EXISTS runs_state_available;
CREATE VIEW IF NOT EXISTS runs_state_available AS SELECT run_id, state, available_at FROM runs;

-- The idempotency key that a later task has taken over moves from kept_times to a column.
ALTER TABLE tasks ADD COLUMN former_key TEXT;

UPDATE tasks SET
    former_key = json_extract(kept_times, '$.former_key'),
    kept_times = NULLIF(json_remove(kept_times, '$.former_key'), '{"delay":null,"sleeps":{},"asleep_in":null,"requeued_for":null}')
WHERE CASE WHEN json_valid(kept_times) THEN json_type(kept_times, '$.former_key') = 'text' END;

-- A task keeps the defaults of its parameters. Older tasks get them at their next claim.
ALTER TABLE tasks ADD COLUMN defaults TEXT;

-- Before version 16, a cancellation did not save the task's delay. A run that waited for a slot is due at its deadline, or never.
UPDATE tasks SET kept_times = json_object(
    'delay', json_array(tasks.enqueue_at, r.available_at), 'sleeps', json_object(), 'asleep_in', NULL, 'requeued_for', NULL)
FROM runs r
WHERE tasks.state = 'cancelled' AND tasks.terminal_at IS NOT NULL AND tasks.cancellation IS NULL AND tasks.kept_times IS NULL
  AND tasks.attempts = 1 AND tasks.first_started_at IS NULL AND r.run_id = tasks.last_attempt_run
  AND r.available_at > tasks.enqueue_at AND r.available_at < COALESCE(tasks.deadline_at, '9999-12-31T23:59:59.999999+00:00');

-- dura_failed_calls.began_at may be NULL, for which SQLite needs a new table. With the PRAGMA, the renaming neither checks
-- nor changes an application's views.
PRAGMA legacy_alter_table = ON;
ALTER TABLE dura_failed_calls RENAME TO dura_failed_calls_18;
PRAGMA legacy_alter_table = OFF;

CREATE TABLE dura_failed_calls (                  -- a call of a step's function that has raised an exception or overrun its timeout
    task_id   TEXT NOT NULL,
    position  INTEGER NOT NULL,                   -- orders the calls of a task
    run_id    TEXT NOT NULL,
    step_name TEXT NOT NULL,                      -- as in dura_calls
    number    INTEGER NOT NULL,                   -- which attempt of the step it was, from 1
    began_at  TEXT,                               -- NULL: unknown
    ended_at  TEXT NOT NULL,
    error     TEXT NOT NULL,                      -- JSON: type, message and traceback
    rewound   INTEGER,                            -- 1: it does not show where the task stands

    PRIMARY KEY (task_id, position)
) STRICT;

INSERT INTO dura_failed_calls SELECT * FROM dura_failed_calls_18;
DROP TABLE dura_failed_calls_18;

-- A write that is repeated after a lost connection must not record its call twice.
CREATE UNIQUE INDEX dura_failed_calls_step ON dura_failed_calls (task_id, step_name, run_id, number, ended_at);

-- Before version 12, only the reason of a run told of a failed call. These calls go before a task's recorded ones, up to 200 in all.
WITH failures AS MATERIALIZED (
    SELECT r.task_id, r.attempt, r.run_id, r.failed_at, r.failure_reason AS reason
    FROM runs r
    WHERE r.state = 'failed' AND r.failed_at IS NOT NULL AND CASE
        WHEN instr(r.failure_reason, '"step"') = 0 THEN 0
        WHEN EXISTS (SELECT 1 FROM dura_failed_calls c JOIN runs e ON e.run_id = c.run_id
                     WHERE c.task_id = r.task_id AND e.attempt <= r.attempt) THEN 0
        WHEN json_valid(r.failure_reason) THEN json_type(r.failure_reason, '$.step') = 'text' END
    -- A restart forgets the failed calls. It completes its run, which may have been deleted since.
    AND EXISTS (SELECT 1 FROM tasks t WHERE t.task_id = r.task_id AND (t.restarts = 0 OR t.attempts - r.attempt = (
        SELECT count(*) FROM runs l
        WHERE l.task_id = r.task_id AND l.attempt > r.attempt AND (l.state != 'completed' OR l.attempt = t.attempts))))
), calls AS (
    SELECT *, json_extract(reason, '$.step') AS step, json_type(reason, '$.final') IS 'true' AS is_final,
           reason IS lag(reason) OVER earlier AS is_repeated,
           count(CASE json_type(reason, '$.final') WHEN 'true' THEN 1 END) OVER earlier AS requeues
    FROM failures WINDOW earlier AS (PARTITION BY task_id ORDER BY attempt ROWS BETWEEN UNBOUNDED PRECEDING AND 1 PRECEDING)
), numbered AS MATERIALIZED (
    SELECT task_id, run_id, step, failed_at, reason,
           row_number() OVER (PARTITION BY task_id, step, requeues ORDER BY attempt) AS number,
           row_number() OVER (PARTITION BY task_id ORDER BY attempt DESC) AS from_last,
           (SELECT count(*) FROM dura_failed_calls c WHERE c.task_id = calls.task_id) AS recorded
    -- The run that executes a task's undo steps repeats the reason of the run before it, or has that reason as its cause.
    FROM calls WHERE json_type(reason, '$.cause') IS NULL AND NOT (is_final AND is_repeated)
)
INSERT OR IGNORE INTO dura_failed_calls (task_id, position, run_id, step_name, number, ended_at, error, rewound)
SELECT task_id, 1 - from_last, run_id, step, number, failed_at, reason, 1 FROM numbered WHERE from_last + recorded <= 200;

-- A failure's reason says whether an error with one of these names is dura's own. Where it does not, its class decides, or else the name.
WITH origins (type, origin) AS (
    VALUES ('DeadlineExceeded', 'deadline'), ('EventTimeout', 'timeout'), ('TaskFailed', 'task'), ('UndoFailed', 'undoing')
)
UPDATE runs SET failure_reason = json_insert(failure_reason, '$.origin', CASE
    WHEN json_type(failure_reason, '$.class') IS NOT 'text' OR json_extract(failure_reason, '$.class') GLOB 'dura.*.' || json_extract(failure_reason, '$.type')
    THEN (SELECT origin FROM origins WHERE type = json_extract(failure_reason, '$.type')) ELSE 'application' END)
WHERE state = 'failed' AND CASE WHEN json_valid(failure_reason) THEN
    json_extract(failure_reason, '$.type') IN (SELECT type FROM origins) AND json_type(failure_reason, '$.origin') IS NULL END;

WITH origins (type, origin) AS (
    VALUES ('DeadlineExceeded', 'deadline'), ('EventTimeout', 'timeout'), ('TaskFailed', 'task'), ('UndoFailed', 'undoing')
)
UPDATE tasks SET ending = json_insert(ending, '$.reason.origin', CASE
    WHEN json_type(ending, '$.reason.class') IS NOT 'text' OR json_extract(ending, '$.reason.class') GLOB 'dura.*.' || json_extract(ending, '$.reason.type')
    THEN (SELECT origin FROM origins WHERE type = json_extract(ending, '$.reason.type')) ELSE 'application' END)
WHERE CASE WHEN json_valid(ending) THEN
    json_extract(ending, '$.reason.type') IN (SELECT type FROM origins) AND json_type(ending, '$.reason.origin') IS NULL END;

-- A retention rule lists the options that the code sets. If it does not, a retention for failed tasks of its own counts as set.
UPDATE state SET value = json_insert(value, '$.options', json(CASE
    WHEN json_extract(value, '$.retention') IS NULL
    THEN CASE WHEN json_extract(value, '$.failure_retention') IS NULL THEN '[]' ELSE '["failure_retention"]' END
    WHEN json_extract(value, '$.retention') IS json_extract(value, '$.failure_retention') THEN '["retention"]'
    ELSE '["failure_retention","retention"]' END))
WHERE namespace = 'dura.retentions' AND CASE WHEN json_valid(value) THEN
    json_type(value, '$.retention') IS NOT NULL AND json_type(value, '$.options') IS NULL END;

-- In version 7, the task of a schedule had "" and 0 in the place of null.
UPDATE state SET value = json_replace(value, '$.task.parent_id', NULL, '$.task.parent_step', NULL)
WHERE namespace = 'dura.schedules' AND CASE WHEN json_valid(value) THEN json_extract(value, '$.task.parent_id') = '' END;

UPDATE state SET value = json_replace(value, '$.task.limit_key', NULL, '$.task.limit_count', NULL)
WHERE namespace = 'dura.schedules' AND CASE WHEN json_valid(value) THEN json_extract(value, '$.task.limit_key') = '' END;

-- Every audit entry about tasks has on_task. For these actions, it went without saying.
-- Entries are searched as text, so they must keep the spaces that json_insert would remove.
UPDATE state SET value = substr(value, 1, length(value) - 1) || ', "on_task": true}'
WHERE namespace = 'dura.audit' AND substr(value, -1) = '}' AND CASE WHEN json_valid(value) THEN
    json_extract(value, '$.action') IN ('extend', 'requeue', 'cancel', 'wake', 'release', 'answer')
    AND json_type(value, '$.on_task') IS NULL END;

-- dura_calls has a row for each call that needs more than an outcome: its attempts, its effect, or that it is an undo step.
PRAGMA legacy_alter_table = ON;
ALTER TABLE step_attempts RENAME TO dura_calls;
PRAGMA legacy_alter_table = OFF;
ALTER TABLE dura_calls ADD COLUMN undo_kind TEXT;
ALTER TABLE dura_calls ADD COLUMN undo_position INTEGER;
ALTER TABLE dura_calls ADD COLUMN effect TEXT;
ALTER TABLE dura_calls ADD COLUMN effect_of TEXT;
ALTER TABLE dura_calls ADD COLUMN doubt TEXT;
ALTER TABLE dura_calls ADD COLUMN tried INTEGER NOT NULL DEFAULT 1;
ALTER TABLE tasks ADD COLUMN copied_from TEXT;

-- Undo steps move from tasks.owed to rows. Their kind was not stored, and the task's next replay corrects it.
-- After a crash the list may be incomplete, which the rest of tasks.owed still shows.
INSERT INTO dura_calls (task_id, step_name, tried, undo_kind, undo_position)
SELECT t.task_id, s.value, 0, 'on_failure', s.key + 1
FROM tasks t, json_each(CASE WHEN json_valid(t.owed) THEN CASE json_type(t.owed, '$.steps') WHEN 'array' THEN t.owed END END, '$.steps') s
WHERE t.state != 'completed' AND s.type = 'text'
ON CONFLICT (task_id, step_name) DO UPDATE SET undo_kind = excluded.undo_kind, undo_position = excluded.undo_position;

UPDATE tasks SET owed = json_remove(owed, '$.steps')
WHERE state != 'completed' AND CASE WHEN json_valid(owed) THEN json_type(owed, '$.steps') IS NOT NULL END;

-- A requeue from an earlier step dropped the task's undo steps, and reported them in advance.
INSERT INTO dura_calls (task_id, step_name, tried, undo_kind, undo_position)
SELECT d.task_id, d.step_name, 0, 'on_failure', 0 FROM dura_discrepancies d JOIN tasks t ON t.task_id = d.task_id
WHERE d.kind = 'undo_left' AND t.state != 'completed' AND d.restarts = t.restarts
AND NOT EXISTS (SELECT 1 FROM checkpoints c WHERE c.task_id = d.task_id AND c.checkpoint_name = d.step_name)
ON CONFLICT (task_id, step_name) DO UPDATE SET
    undo_kind = COALESCE(undo_kind, excluded.undo_kind), undo_position = COALESCE(undo_position, 0);

DELETE FROM dura_discrepancies WHERE kind = 'may_have_happened'
    OR (kind = 'undo_left' AND (SELECT terminal_at IS NULL FROM tasks t WHERE t.task_id = dura_discrepancies.task_id));

-- The marks of irreversible steps were outcomes with a prefixed name. So was the fact that a task is a copy from a step.
-- A copy of a copy has several such marks, and the first one names its own original.
UPDATE tasks SET copied_from = substr(c.checkpoint_name, 67) FROM (
    SELECT task_id, checkpoint_name, min(rowid) FROM checkpoints
    WHERE kind = 'write' AND checkpoint_name GLOB 'begins irreversible step: the work that this copy keeps from task *' GROUP BY +task_id) c
WHERE c.task_id = tasks.task_id;

-- Where a copy's kept work had a made-up name, it has none.
UPDATE dura_discrepancies SET step_name = '' WHERE kind IN ('irreversible', 'work_left')
AND step_name = (SELECT 'the work that this copy keeps from task ' || t.copied_from FROM tasks t WHERE t.task_id = dura_discrepancies.task_id);

UPDATE tasks SET ending = replace(ending, '"the work that this copy keeps from task ' || copied_from || '"', '""')
WHERE task_id IN (SELECT task_id FROM dura_discrepancies WHERE kind = 'irreversible' AND step_name = '') AND copied_from IS NOT NULL;

INSERT INTO dura_calls (task_id, step_name, tried, effect, doubt)
SELECT task_id, substr(checkpoint_name, 27), 0,
       CASE state WHEN '{"returned": "transaction"}' THEN 'transaction' WHEN '{"returned": "declined"}' THEN 'declined'
           WHEN '{"returned": "finished"}' THEN 'finished' ELSE 'begun' END,
       CASE state WHEN '{"returned": "repeated"}' THEN 'open' WHEN '{"returned": "doubted"}' THEN 'asked' END
FROM checkpoints WHERE kind = 'write' AND checkpoint_name GLOB 'begins irreversible step: *'
AND checkpoint_name NOT GLOB 'begins irreversible step: the work that this copy keeps from task *'
ON CONFLICT (task_id, step_name) DO UPDATE SET effect = excluded.effect, doubt = excluded.doubt;

DELETE FROM checkpoints WHERE kind = 'write' AND checkpoint_name GLOB 'begins irreversible step: *';

-- In dura 2.6.0, only the reason of the failed run said which steps a task was asking about.
UPDATE dura_calls SET doubt = 'asked' WHERE effect IS NOT NULL AND doubt IS NULL AND task_id || ' ' || step_name IN (
    SELECT s.value FROM waits w JOIN runs r ON r.task_id = w.task_id,
        json_each(CASE WHEN json_valid(r.failure_reason) THEN r.failure_reason END, '$.in_doubt') s
    WHERE w.step_name = 'dura.undo');

-- The answer that a step has not happened was known only from the reason in the ending of the task that had asked.
-- It does not hold for a descendant that is still working, which may have called the step again since.
UPDATE dura_calls SET doubt = 'dismissed' WHERE effect IS NOT NULL AND task_id || ' ' || step_name IN (
    SELECT s.value FROM tasks t, json_each(CASE WHEN json_valid(t.ending) THEN t.ending END, '$.reason.in_doubt') s)
AND (SELECT d.ending IS NOT NULL OR d.terminal_at IS NOT NULL FROM tasks d WHERE d.task_id = dura_calls.task_id);

-- A payload's classes have a column. A message had its class in a note inside its JSON, and an answer in a key beside it.
ALTER TABLE events ADD COLUMN classes TEXT;
ALTER TABLE dura_messages ADD COLUMN classes TEXT;
ALTER TABLE dura_items ADD COLUMN classes TEXT;
ALTER TABLE checkpoints ADD COLUMN classes TEXT;
ALTER TABLE checkpoints ADD COLUMN unchecked INTEGER;

UPDATE dura_messages SET classes = json_quote(json_extract(value, '$."$dura".class')), value = json_remove(value, CASE
    WHEN json_remove(json_extract(value, '$."$dura"'), '$.class') = '{}' THEN '$."$dura"' ELSE '$."$dura".class' END)
WHERE CASE WHEN instr(value, '"$dura"') > 0 AND json_valid(value) THEN json_type(value, '$."$dura".class') = 'text' END;

UPDATE checkpoints SET classes = json_quote(json_extract(state, '$."$dura".class')), state = json_remove(state, CASE
    WHEN json_remove(json_extract(state, '$."$dura"'), '$.class') = '{}' THEN '$."$dura"' ELSE '$."$dura".class' END)
WHERE CASE WHEN kind = 'message' AND instr(state, '"$dura"') > 0 AND json_valid(state) THEN json_type(state, '$."$dura".class') = 'text' END;

UPDATE events SET classes = json_quote(json_extract(payload, '$.class'))
WHERE event_name LIKE 'dura.answer:%' AND CASE WHEN json_valid(payload) THEN json_type(payload, '$.class') = 'text' END;

UPDATE checkpoints SET classes = json_quote(json_extract(state, '$.class'))
WHERE kind = 'answer' AND CASE WHEN json_valid(state) THEN json_type(state, '$.class') = 'text' END;

-- That no run has accepted a refused payload was known from a count of the task's outcomes.
UPDATE checkpoints SET unchecked = 1 WHERE (task_id, checkpoint_name) IN (
    SELECT task_id, json_extract(unfit_payload, '$.step') FROM runs
    WHERE unfit IS NOT NULL AND CASE WHEN json_valid(unfit_payload) THEN json_extract(unfit_payload, '$.claim') = claim_token END);

UPDATE runs SET unfit_payload = json_remove(unfit_payload, '$.outcomes')
WHERE CASE WHEN json_valid(unfit_payload) THEN json_type(unfit_payload, '$.outcomes') IS NOT NULL END;

-- A task without a context waits for another task without being suspended.
ALTER TABLE checkpoints ADD COLUMN awaited INTEGER;
ALTER TABLE waits ADD COLUMN blocking_claim INTEGER;
ALTER TABLE waits ADD COLUMN resuming INTEGER;
CREATE INDEX waits_blocking ON waits (task_id) WHERE blocking_claim IS NOT NULL;

-- Spawns and sends are matched by exact rules. unused_params keeps its values, which are the only record of a dropped call.
DELETE FROM dura_discrepancies WHERE kind IN ('map', 'started_again');
DROP INDEX IF EXISTS checkpoints_unused;
ALTER TABLE checkpoints ADD COLUMN series TEXT;
ALTER TABLE checkpoints ADD COLUMN number INTEGER;
ALTER TABLE checkpoints ADD COLUMN handling TEXT;
ALTER TABLE checkpoints ADD COLUMN made_in TEXT;
ALTER TABLE tasks ADD COLUMN begun_before_3 INTEGER;

UPDATE tasks SET begun_before_3 = 1
WHERE state != 'completed' AND (attempts > 1 OR (first_started_at IS NOT NULL AND COALESCE(first_claim, 1) != 0));

-- A spawn's name was its series and its number, as in "mail #2", unless that is its key. A fork added " fork N DIGEST" to the series.
WITH spawns AS (
    SELECT c.task_id, c.checkpoint_name AS name, rtrim(c.checkpoint_name, '0123456789') AS stem, COALESCE(t.idempotency_key, t.former_key, '') AS key,
           c.kind = 'spawn' AND (SELECT p.undoes = 1 FROM tasks p WHERE p.task_id = c.task_id) AS is_between_steps
    FROM checkpoints c LEFT JOIN tasks t ON t.task_id = c.child_id WHERE c.child_id IS NOT NULL
), numbered AS (
    SELECT *, substr(stem, -2) = ' #' AND length(name) - length(stem) BETWEEN 1 AND 9 AND (key = '' OR substr(name, -length(key)) != key) AS has_number FROM spawns
), named AS MATERIALIZED (
    SELECT task_id, name, is_between_steps, CASE WHEN has_number THEN substr(stem, 1, length(stem) - 2) ELSE name END AS series,
           CASE WHEN has_number THEN CAST(substr(name, length(stem) + 1) AS INTEGER) ELSE 1 END AS number
    FROM numbered
)
UPDATE checkpoints SET
    series = CASE WHEN n.series GLOB '* fork [0-9]* ????????????????'
        THEN substr(n.series, 1, instr(n.series, ' fork ') - 1) || CASE WHEN n.is_between_steps THEN ' fork' ELSE '' END ELSE n.series END,
    number = n.number, handling = CASE WHEN failure_path IS NOT NULL THEN 'fatal_error' END, failure_path = NULL
FROM named n WHERE checkpoints.task_id = n.task_id AND checkpoints.checkpoint_name = n.name;

-- A child that was spawned to handle a failure is independent of its parent, like that of an undo step.
-- With the PRAGMA, an application's broken view does not prevent the renaming.
PRAGMA writable_schema = ON;
ALTER TABLE tasks RENAME COLUMN spawned_by_undo TO independent;
PRAGMA writable_schema = OFF;

UPDATE tasks SET independent = 1 WHERE (task_id, parent_id) IN (
    SELECT c.child_id, c.task_id FROM checkpoints c WHERE c.child_id IS NOT NULL AND c.handling = 'fatal_error'
    AND NOT EXISTS (SELECT 1 FROM checkpoints r WHERE r.task_id = c.task_id AND r.checkpoint_name = 'result of ' || c.checkpoint_name)
    AND NOT EXISTS (SELECT 1 FROM waits w WHERE w.task_id = c.child_id AND w.step_name = 'dura.awaited'));

-- A cancellation is one transaction. Those that have stopped between two batches are finished here.
CREATE TABLE dura_cancelled AS
WITH RECURSIVE family (task_id, cancellation, undo, noted_at, is_member) AS (
    SELECT p.task_id, p.cancellation, s.value = 'true', s.updated_at, false
    FROM state s JOIN tasks p ON p.task_id = s.key WHERE s.namespace = 'dura.cancels' AND s.value IN ('true', 'false')
    UNION SELECT c.task_id, f.cancellation, f.undo, f.noted_at, true FROM family f JOIN tasks c ON c.parent_id = f.task_id
    WHERE c.terminal_at IS NULL AND (NOT f.undo OR (c.ending IS NULL AND c.independent IS NULL))
)
SELECT t.task_id, t.last_attempt_run AS run_id, t.queue, t.task_name, t.state, t.parent_id, t.parent_step,
       CASE WHEN t.has_place = 1 THEN t.limit_key END AS held_key, f.cancellation, f.noted_at,
       f.undo = 1 AND t.undoes = 1 AND t.first_started_at IS NOT NULL AND COALESCE(t.first_claim, 1) != 0 AS undoes_first
FROM (SELECT task_id, min(cancellation) AS cancellation, min(CAST(undo AS integer)) AS undo, min(noted_at) AS noted_at
      FROM family WHERE is_member GROUP BY task_id) f JOIN tasks t ON t.task_id = f.task_id;

UPDATE tasks SET cancellation = COALESCE(tasks.cancellation, c.cancellation),
    ending = CASE WHEN c.undoes_first THEN '{"state":"cancelled","reason":null,"claim":null,"intact":true}' ELSE tasks.ending END,
    kept_times = CASE WHEN r.sleep_cause = 'delay' AND tasks.kept_times IS NULL
        THEN '{"delay":["' || tasks.enqueue_at || '","' || r.available_at || '"],"sleeps":{},"asleep_in":null,"requeued_for":null}'
        ELSE tasks.kept_times END
FROM dura_cancelled c JOIN runs r ON r.run_id = c.run_id WHERE tasks.task_id = c.task_id;

UPDATE runs SET available_at = c.noted_at FROM dura_cancelled c WHERE runs.run_id = c.run_id AND c.undoes_first AND runs.state = 'sleeping';
DELETE FROM dura_cancelled WHERE undoes_first;

UPDATE tasks SET state = 'cancelled', terminal_at = c.noted_at, has_place = NULL FROM dura_cancelled c WHERE tasks.task_id = c.task_id;
UPDATE runs SET state = 'cancelled', claim_expires_at = NULL, sleep_cause = NULL, wake_event = NULL WHERE run_id IN (SELECT run_id FROM dura_cancelled);
DELETE FROM waits WHERE task_id IN (SELECT task_id FROM dura_cancelled);

-- The tasks that wait for them look again, and any pool passes on an expired slot.
UPDATE runs SET available_at = (SELECT min(noted_at) FROM dura_cancelled) WHERE state = 'sleeping' AND wake_event IS NOT NULL AND run_id IN (
    SELECT run_id FROM waits WHERE event_name IN (
        SELECT 'dura.ended:' || task_id FROM dura_cancelled UNION SELECT 'dura.children:' || parent_id || '/' || parent_step FROM dura_cancelled));

INSERT INTO state (namespace, key, value, updated_at)
SELECT 'dura.slots', run_id, '{"limit_key": ' || json_quote(held_key) || ', "task_id": "", "worker": "", "token": 0}', '2000-01-01T00:00:00.000000+00:00'
FROM dura_cancelled WHERE held_key IS NOT NULL ON CONFLICT DO NOTHING;

INSERT INTO state (namespace, key, value, updated_at)
SELECT 'dura.counts', json_array(queue, task_name, state), CAST(sum(tasks) AS TEXT), (SELECT min(noted_at) FROM dura_cancelled)
FROM (SELECT queue, task_name, state, -1 AS tasks FROM dura_cancelled UNION ALL SELECT queue, task_name, 'cancelled', 1 FROM dura_cancelled) moves
WHERE true GROUP BY queue, task_name, state
ON CONFLICT (namespace, key) DO UPDATE SET value = CAST(state.value + excluded.value AS TEXT);

DROP TABLE dura_cancelled;
DELETE FROM state WHERE namespace = 'dura.cancels' AND value IN ('true', 'false');

-- A task stops its family before its steps of on_failure, and says when those have begun.
ALTER TABLE tasks ADD COLUMN finishes_for TEXT;
ALTER TABLE tasks ADD COLUMN undo_began_at TEXT;
DELETE FROM dura_discrepancies WHERE kind = 'child_not_undone';

UPDATE tasks SET undo_began_at = COALESCE(terminal_at, enqueue_at) WHERE ending IS NOT NULL AND CASE WHEN json_valid(ending) THEN
    json_type(ending, '$.state') = 'text' AND json_type(ending, '$.only_exits') IS NOT 'true'
    AND COALESCE(json_type(ending, '$.intact'), CASE WHEN terminal_at IS NOT NULL THEN 'false' END) = 'false' END;

-- A task without a context that was suspended starts again, and must get the children of its attempt even with repeat_spawns.
UPDATE checkpoints SET awaited = 1 WHERE kind = 'spawn' AND (task_id, owner_run_id) IN (
    SELECT t.task_id, t.last_attempt_run FROM tasks t WHERE t.begun_before_3 = 1 AND t.undoes = 0 AND t.terminal_at IS NULL AND (
        EXISTS (SELECT 1 FROM waits w WHERE w.task_id = t.task_id AND w.event_name LIKE 'dura.ended:%' AND w.unreached IS NULL)
        OR EXISTS (SELECT 1 FROM checkpoints r WHERE r.task_id = t.task_id AND r.kind IN ('result', 'failed_result')
                   AND r.owner_run_id = t.last_attempt_run)));

-- A task names its schedule. Its key was schedule:NAME@TIME, or schedule:NAME@ID@TIME if an operator ran the schedule.
ALTER TABLE tasks ADD COLUMN schedule TEXT;

WITH stems AS MATERIALIZED (
    SELECT task_id, rtrim(substr(idempotency_key, 10), '0123456789T:.+-') AS stem FROM tasks
    WHERE scheduled_for IS NOT NULL AND state != 'completed' AND idempotency_key GLOB 'schedule:*@*'
)
UPDATE tasks SET schedule = substr(s.stem, 1, length(s.stem) - CASE
    WHEN substr(s.stem, -34, 1) = '@' AND substr(s.stem, -33, 32) NOT GLOB '*[^0-9a-f]*' THEN 34 ELSE 1 END)
FROM stems s WHERE tasks.task_id = s.task_id;

CREATE INDEX tasks_scheduled ON tasks (schedule) WHERE schedule IS NOT NULL AND terminal_at IS NULL;

-- A schedule may hold due times. Its "missed" is null unless the program has passed one, and "once" was the default.
ALTER TABLE dura_schedules ADD COLUMN held_since TEXT;
CREATE INDEX dura_schedules_held ON dura_schedules (task_name, held_since, name) WHERE held_since IS NOT NULL;

UPDATE dura_schedules SET value = json_replace(value, '$.missed', NULL)
WHERE CASE WHEN json_valid(value) THEN json_extract(value, '$.missed') = 'once' END;

-- A reader of a stream learns that items were dropped before it read them.
ALTER TABLE tasks ADD COLUMN dropped_items TEXT;

-- A step's outcome says which code has stored it. If the code between steps has failed last, that run's steps may be an except block's.
ALTER TABLE checkpoints ADD COLUMN code TEXT;
ALTER TABLE checkpoints ADD COLUMN role TEXT;
ALTER TABLE checkpoints ADD COLUMN place TEXT;

UPDATE checkpoints SET role = 'handler' WHERE (task_id, owner_run_id) IN (
    SELECT t.task_id, r.run_id FROM tasks t
    CROSS JOIN runs r ON r.run_id = (SELECT c.owner_run_id FROM checkpoints c WHERE c.task_id = t.task_id ORDER BY c.rowid DESC LIMIT 1)
    WHERE t.begun_before_3 = 1 AND r.state = 'failed' AND instr(r.failure_reason, '"step"') = 0
      AND NOT EXISTS (SELECT 1 FROM waits w WHERE w.task_id = t.task_id AND w.step_name NOT LIKE 'dura.%'));

-- Single facts about the store as a whole.
CREATE TABLE dura_meta (
    key        TEXT PRIMARY KEY,
    value      TEXT NOT NULL,
    updated_at TEXT NOT NULL
) STRICT;
-- A change that takes several transactions is a chore.
CREATE TABLE dura_chores (
    kind    TEXT NOT NULL,
    subject TEXT NOT NULL,
    cursor  INTEGER NOT NULL DEFAULT 0,
    PRIMARY KEY (kind, subject)
) STRICT;

INSERT INTO dura_chores (kind, subject)
SELECT CASE namespace WHEN 'dura.removals' THEN 'removal' ELSE 'family' END, key FROM state
WHERE namespace IN ('dura.removals', 'dura.families');
DELETE FROM state WHERE namespace IN ('dura.removals', 'dura.families');

-- The audit log has its own tables.
CREATE TABLE dura_audit (
    entry_id TEXT NOT NULL PRIMARY KEY,
    at       TEXT NOT NULL,
    actor    TEXT NOT NULL,
    action   TEXT NOT NULL,
    target   TEXT NOT NULL,
    run_id   TEXT,
    before   TEXT,
    after    TEXT,
    reason   TEXT,
    on_task  INTEGER NOT NULL,
    total    INTEGER,
    changed  INTEGER,
    skipped  INTEGER,
    refused  INTEGER,
    ended    TEXT,
    each     TEXT,
    original TEXT
) STRICT;

CREATE TABLE dura_audit_targets (
    entry_id TEXT NOT NULL,
    target   TEXT NOT NULL
) STRICT;

-- A column can hold neither a NUL nor half a surrogate pair, so their escapes become that of U+FFFD.
-- GLOB reads half a pair as U+FFFD.
WITH escaped AS (
    SELECT key, value, updated_at,
           CASE WHEN json_valid(value) THEN replace(replace(value, '\\', '\u005c'), '\u0000', '\ufffd') ELSE '{}' END AS text
    FROM state WHERE namespace = 'dura.audit'
), entries AS MATERIALIZED (
    SELECT key, value, updated_at,
           CASE WHEN instr(text, '\ud') AND EXISTS (SELECT 1 FROM json_each(text) j WHERE j.atom GLOB '*' || char(65533) || '*')
           THEN replace(text, '\ud', '\ufffd') ELSE text END AS entry
    FROM escaped
)
INSERT INTO dura_audit
SELECT key, COALESCE(updated_at, ''), COALESCE(json_extract(entry, '$.actor'), ''), COALESCE(json_extract(entry, '$.action'), ''),
       COALESCE(json_extract(entry, '$.target'), ''), json_extract(entry, '$.run_id'), json_extract(entry, '$.before'),
       json_extract(entry, '$.after'), json_extract(entry, '$.reason'), json_type(entry, '$.on_task') IS 'true',
       CASE WHEN json_type(entry, '$.total') = 'integer' THEN CAST(json_extract(entry, '$.total') AS INTEGER) END,
       CAST(json_extract(entry, '$.changed') AS INTEGER), CAST(json_extract(entry, '$.skipped') AS INTEGER),
       CAST(json_extract(entry, '$.refused') AS INTEGER), json_extract(entry, '$.ended'), json_extract(entry, '$.each'),
       CASE WHEN instr(entry, '\ufffd') = 0 AND json_extract(entry, '$.at') = updated_at
           AND (SELECT group_concat(j.key, ' ') FROM json_each(entry) j WHERE j.key != 'on_task' OR j.type != 'true') IN (
               'at actor action target run_id before after reason',
               'at actor action target run_id before after reason total changed skipped refused ended each')
       THEN NULL ELSE value END
FROM entries ORDER BY key;

INSERT INTO dura_audit_targets
SELECT substr(rtrim(s.key, '0123456789'), 1, length(rtrim(s.key, '0123456789')) - 1), j.value
FROM state s, json_each(CASE WHEN json_valid(s.value) THEN s.value ELSE '[]' END) j
WHERE s.namespace = 'dura.audit.targets' AND j.type = 'text';

DELETE FROM state WHERE namespace IN ('dura.audit', 'dura.audit.targets');

-- What have operators done to this task?
CREATE INDEX dura_audit_target ON dura_audit (target) WHERE length(target) <= 64;
CREATE INDEX dura_audit_targets_target ON dura_audit_targets (target) WHERE length(target) <= 64;

-- Which targets has this action changed?
CREATE INDEX dura_audit_targets_entry ON dura_audit_targets (entry_id);

-- A queue has a row while it is paused or has a limit.
CREATE TABLE dura_queues (
    queue        TEXT PRIMARY KEY,
    concurrency  INTEGER,
    paused_at    TEXT,
    paused_by    TEXT,
    pause_reason TEXT
) STRICT;

CREATE INDEX dura_queues_paused ON dura_queues (paused_at) WHERE paused_at IS NOT NULL;

INSERT INTO dura_queues (queue, paused_at, paused_by, pause_reason)
SELECT key, updated_at, CASE WHEN json_valid(value) THEN json_extract(value, '$.by') END,
       CASE WHEN json_valid(value) THEN json_extract(value, '$.reason') END
FROM state WHERE namespace = 'dura.paused';

INSERT INTO dura_queues (queue, concurrency) SELECT key, CAST(value AS INTEGER) FROM state WHERE namespace = 'dura.concurrency'
ON CONFLICT (queue) DO UPDATE SET concurrency = excluded.concurrency;

DELETE FROM state WHERE namespace IN ('dura.paused', 'dura.concurrency');

-- The task that a requeue has spawned in a task's place moves from its ending to a column.
ALTER TABLE tasks ADD COLUMN replaced_by TEXT;

UPDATE tasks SET replaced_by = json_extract(ending, '$.replaced_by'), ending = json_remove(ending, '$.replaced_by')
WHERE state IN ('failed', 'cancelled') AND terminal_at IS NOT NULL
  AND CASE WHEN json_valid(ending) THEN json_type(ending, '$.replaced_by') = 'text' END;

-- What a worker could not read was known from the first words of runs.unfit.
ALTER TABLE runs ADD COLUMN unfit_kind TEXT;

UPDATE runs SET unfit_kind = CASE WHEN unfit LIKE 'the undo step%' THEN 'undo_step' ELSE 'payload' END
WHERE run_id IN (SELECT last_attempt_run FROM tasks WHERE terminal_at IS NULL)
  AND (unfit LIKE 'the undo step%' OR unfit LIKE 'the payload of its event%');

-- The facts of a failure that queries need are columns. The reason keeps its text.
ALTER TABLE runs ADD COLUMN error_type TEXT;
ALTER TABLE runs ADD COLUMN error_origin TEXT;
ALTER TABLE runs ADD COLUMN failed_step TEXT;
ALTER TABLE runs ADD COLUMN uses_attempt INTEGER;
ALTER TABLE runs ADD COLUMN is_final INTEGER;
ALTER TABLE runs ADD COLUMN gave_up INTEGER;

UPDATE runs SET
    error_type = substr(json_extract(failure_reason, '$.type'), 1, 150),
    error_origin = CASE json_type(failure_reason, '$.origin') WHEN 'text' THEN json_extract(failure_reason, '$.origin') END,
    failed_step = CASE json_type(failure_reason, '$.step') WHEN 'text' THEN json_extract(failure_reason, '$.step') END,
    uses_attempt = json_extract(failure_reason, '$.step') IS NULL AND json_extract(failure_reason, '$.retry_after') IS NULL,
    is_final = json_type(failure_reason, '$.final') IS 'true', gave_up = 0
WHERE state = 'failed' AND json_valid(failure_reason);

-- Half a surrogate pair in one of these facts is not UTF-8, so it gets a U+FFFD as in the audit log.
WITH unstorable AS MATERIALIZED (
    SELECT run_id, replace(replace(failure_reason, '\\', '\u005c'), '\ud', '\ufffd') AS reason FROM runs
    WHERE state = 'failed' AND printf('%s %s %s', error_type, error_origin, failed_step) GLOB '*' || char(65533) || '*'
)
UPDATE runs SET error_type = substr(json_extract(reason, '$.type'), 1, 150),
    error_origin = CASE WHEN error_origin IS NOT NULL THEN json_extract(reason, '$.origin') END,
    failed_step = CASE WHEN failed_step IS NOT NULL THEN json_extract(reason, '$.step') END
FROM unstorable u WHERE runs.run_id = u.run_id;

UPDATE dura_failed_calls SET step_name = COALESCE((SELECT failed_step FROM runs r WHERE r.run_id = dura_failed_calls.run_id), step_name)
WHERE began_at IS NULL AND step_name GLOB '*' || char(65533) || '*';

-- A task gave up if its exception is a GiveUp, or only groups or wraps such errors.
WITH RECURSIVE errors (run, error) AS (
    SELECT rowid, json_extract(failure_reason, '$.exception') FROM runs WHERE state = 'failed' AND CASE
        WHEN instr(failure_reason, 'dura.errors:GiveUp') > 0 AND json_valid(failure_reason)
        THEN json_type(failure_reason, '$.exception') = 'object' END
    UNION ALL
    SELECT run, CASE inside.type WHEN 'object' THEN inside.value ELSE '{}' END FROM errors, json_each(CASE
        WHEN json_type(error, '$.members') = 'array' THEN json_extract(error, '$.members')
        WHEN instr(replace(json_extract(error, '$.classes'), 'StepFailed', 'TaskFailed'), '"dura.errors:TaskFailed"') > 0
            THEN json_array(json_extract(error, '$.cause'))
        END) inside
)
UPDATE runs SET gave_up = 1 WHERE rowid IN (
    SELECT run FROM errors GROUP BY run HAVING min(CASE
        WHEN json_type(error, '$.on_purpose') = 'false' THEN 0
        WHEN json_type(error, '$.members') = 'array' THEN json_array_length(error, '$.members') > 0
        WHEN instr(replace(json_extract(error, '$.classes'), 'StepFailed', 'TaskFailed'), '"dura.errors:TaskFailed"') > 0
            THEN 1
        WHEN instr(json_extract(error, '$.classes'), '"dura.app.running.suspects:PoisonRun"') > 0 THEN 0
        WHEN instr(json_extract(error, '$.classes'), '"dura.errors:GiveUp"') > 0 THEN 1 ELSE 0 END) = 1);
-- What applications declare about a task name has one row.
CREATE TABLE dura_definitions (
    task_name TEXT NOT NULL,
    retention TEXT,
    expectation TEXT,
    notices TEXT,
    PRIMARY KEY (task_name)
) STRICT;

INSERT INTO dura_definitions (task_name, retention, expectation, notices)
SELECT key, max(CASE namespace WHEN 'dura.retentions' THEN value END), max(CASE namespace WHEN 'dura.expectations' THEN value END),
       max(CASE namespace WHEN 'dura.notices' THEN value END)
FROM state WHERE namespace IN ('dura.retentions', 'dura.expectations', 'dura.notices') GROUP BY key;

-- What pools report about themselves has tables.
CREATE TABLE dura_failing_jobs (
    reporter TEXT NOT NULL,
    position INTEGER NOT NULL,
    name TEXT NOT NULL,
    host TEXT NOT NULL,
    pid INTEGER NOT NULL,
    began_at TEXT NOT NULL,
    seen_at TEXT NOT NULL,
    error TEXT NOT NULL,
    PRIMARY KEY (reporter, position)
) STRICT;

-- The reports matter only while their processes live, as they may when the monitor reads a migrated copy.
INSERT OR IGNORE INTO dura_failing_jobs (reporter, position, name, host, pid, began_at, seen_at, error)
SELECT s.key, j.key, json_extract(j.value, '$.name'), json_extract(j.value, '$.host'), CAST(json_extract(j.value, '$.pid') AS INTEGER),
       json_extract(j.value, '$.since'), s.updated_at, json_quote(json_extract(j.value, '$.error'))
FROM state s, json_each(CASE WHEN json_valid(s.value) THEN s.value END) j
WHERE s.namespace = 'dura.jobs' AND j.type = 'object' AND typeof(j.key) = 'integer';

CREATE TABLE dura_stale_runs (
    worker_id TEXT NOT NULL,
    noted_at TEXT NOT NULL,
    left_run TEXT,
    task_id TEXT,
    task_name TEXT,
    was_taken INTEGER,
    step_name TEXT,
    stack TEXT,
    PRIMARY KEY (worker_id)
) STRICT;

INSERT INTO dura_stale_runs (worker_id, noted_at, left_run, task_id, task_name, was_taken, step_name, stack)
SELECT key, updated_at, json_extract(value, '$.left'), json_extract(value, '$.task'), json_extract(value, '$.name'),
       json_type(value, '$.taken') = 'true', json_extract(value, '$.step'), json_extract(value, '$.stack')
FROM state WHERE namespace = 'dura.stale' AND json_valid(value);

-- Only the pools of applications renew their leases, and only they have registered the forms of parameters.
ALTER TABLE dura_pools ADD COLUMN renews_leases INTEGER NOT NULL DEFAULT 0;
UPDATE dura_pools SET renews_leases = 1 WHERE instr(definitions, '"form": {') > 0;

-- So have the statistics.
CREATE TABLE dura_health (
    task_name TEXT NOT NULL,
    has_symptoms INTEGER NOT NULL,
    value TEXT NOT NULL,
    PRIMARY KEY (task_name)
) STRICT;

INSERT INTO dura_health (task_name, has_symptoms, value)
SELECT key, instr(value, '"symptoms": []') = 0, value FROM state WHERE namespace = 'dura.health';

CREATE TABLE dura_removed_counts (
    seconds INTEGER NOT NULL,
    period TEXT NOT NULL,
    completed INTEGER NOT NULL,
    failed INTEGER NOT NULL,
    PRIMARY KEY (seconds, period)
) STRICT;

INSERT INTO dura_removed_counts (seconds, period, completed, failed)
SELECT CASE namespace WHEN 'dura.history' THEN 3600 ELSE 10 END, key, json_extract(value, '$[0]'), json_extract(value, '$[1]')
FROM state WHERE namespace IN ('dura.history', 'dura.history.recent') AND CASE WHEN json_valid(value) THEN
    typeof(json_extract(value, '$[0]')) = 'integer' AND typeof(json_extract(value, '$[1]')) = 'integer' END;

INSERT INTO dura_meta (key, value, updated_at)
SELECT CASE namespace WHEN 'dura.recording' THEN 'recording.' ELSE 'cleanup.' END || key, value, updated_at FROM state
WHERE namespace IN ('dura.recording', 'dura.retention');

-- Declared schedules join the added ones. A damaged one is due, so that its pools report it.
ALTER TABLE dura_schedules ADD COLUMN added INTEGER NOT NULL DEFAULT 1;
DROP INDEX dura_schedules_due;
CREATE INDEX dura_schedules_due ON dura_schedules (task_name, due_at) WHERE added = 1;
CREATE INDEX dura_schedules_declared ON dura_schedules (name) WHERE added = 0;
DELETE FROM dura_schedules WHERE name IN (SELECT key FROM state WHERE namespace = 'dura.schedules');

INSERT INTO dura_schedules (name, task_name, due_at, value, stuck_on, added)
SELECT key, COALESCE(json_extract(sound, '$.task.task_name'), ''),
       CASE WHEN NOT is_paused THEN COALESCE(json_extract(sound, '$.next_at'), updated_at) END, value,
       CASE WHEN NOT is_paused AND json_extract(sound, '$.overlap') = 'skip' AND json_type(sound, '$.skipped.is_stuck') = 'true'
           THEN json_extract(sound, '$.skipped.task_id') END, 0
FROM (SELECT *, json_type(sound, '$.paused') IS 'object' AS is_paused FROM (
    SELECT key, value, updated_at, CASE WHEN json_valid(value) THEN value END AS sound FROM state WHERE namespace = 'dura.schedules'));

DELETE FROM state WHERE namespace IN (
    'dura.retentions', 'dura.expectations', 'dura.notices', 'dura.jobs', 'dura.stale', 'dura.health', 'dura.history',
    'dura.history.recent', 'dura.recording', 'dura.retention', 'dura.schedules');

-- The mark of `dura copy` and the report of an upgrade from dura 1.3.0 are such facts.
INSERT INTO dura_meta (key, value, updated_at)
SELECT CASE key WHEN 'mark' THEN 'copy' ELSE key END, CAST(value AS TEXT), CAST(updated_at AS TEXT) FROM state
WHERE (namespace = 'dura.copy' AND key = 'mark') OR (namespace = 'dura.schema' AND key = 'upgrade');
DELETE FROM state WHERE namespace = 'dura.copy' OR (namespace = 'dura.schema' AND key = 'upgrade');

-- The counters of tasks get columns. A damaged counter is dropped, and `dura check --repair` restores it.
CREATE TABLE dura_counts (
    queue     TEXT NOT NULL,
    task_name TEXT NOT NULL,
    state     TEXT NOT NULL,
    tasks     INTEGER NOT NULL,

    PRIMARY KEY (queue, task_name, state)
) STRICT, WITHOUT ROWID;

WITH readable AS MATERIALIZED (
    SELECT key, value FROM state WHERE namespace = 'dura.counts' AND typeof(key) = 'text' AND json_valid(key) AND instr(key, '\u0000') = 0
)
INSERT OR IGNORE INTO dura_counts
SELECT CAST(json_extract(key, '$[0]') AS TEXT), CAST(json_extract(key, '$[1]') AS TEXT), CAST(json_extract(key, '$[2]') AS TEXT), CAST(value AS INTEGER)
FROM readable;

-- json_extract cuts a name at a NUL, so the tasks of such names are counted again.
WITH cut AS MATERIALIZED (SELECT key FROM state WHERE namespace = 'dura.counts' AND instr(key, '\u0000') > 0)
INSERT OR IGNORE INTO dura_counts
SELECT CAST(t.queue AS TEXT), CAST(t.task_name AS TEXT), CAST(t.state AS TEXT), count(*)
FROM cut CROSS JOIN tasks t ON cut.key = json_array(CAST(t.queue AS TEXT), CAST(t.task_name AS TEXT), CAST(t.state AS TEXT)) GROUP BY 1, 2, 3;

DELETE FROM state WHERE namespace = 'dura.counts';

-- dura_calls takes in the saved delay and sleeps of tasks.kept_times, and tasks.owed. The row without a name has the delay and the latter.
ALTER TABLE dura_calls ADD COLUMN sleep_since TEXT;
ALTER TABLE dura_calls ADD COLUMN sleep_until TEXT;
ALTER TABLE dura_calls ADD COLUMN is_asleep INTEGER;
ALTER TABLE dura_calls ADD COLUMN last_finished TEXT;
ALTER TABLE dura_calls ADD COLUMN open_calls TEXT;
ALTER TABLE dura_calls ADD COLUMN hung INTEGER;
ALTER TABLE dura_calls ADD COLUMN may_hide_undo INTEGER;
ALTER TABLE tasks ADD COLUMN requeued_for TEXT;

WITH kept AS MATERIALIZED (
    SELECT task_id, kept_times FROM tasks WHERE state != 'completed' AND CASE WHEN json_valid(kept_times) THEN json_type(kept_times, '$.sleeps') = 'object' END
), spans AS MATERIALIZED (
    SELECT task_id, '' AS step, json_extract(kept_times, '$.delay') AS span, NULL AS is_asleep FROM kept WHERE json_type(kept_times, '$.delay') = 'array'
    UNION ALL SELECT task_id, s.key, s.value, CASE WHEN s.key = json_extract(kept_times, '$.asleep_in') THEN 1 END
    FROM kept, json_each(kept_times, '$.sleeps') s WHERE s.type = 'array'
)
INSERT INTO dura_calls (task_id, step_name, tried, sleep_since, sleep_until, is_asleep)
SELECT task_id, step, 0, json_extract(span, '$[0]'), json_extract(span, '$[1]'), is_asleep FROM spans WHERE true
ON CONFLICT (task_id, step_name) DO UPDATE SET sleep_since = excluded.sleep_since, sleep_until = excluded.sleep_until, is_asleep = excluded.is_asleep;

UPDATE tasks SET requeued_for = json_extract(kept_times, '$.requeued_for'), kept_times = NULL
WHERE kept_times IS NOT NULL AND CASE WHEN json_valid(kept_times) THEN json_type(kept_times, '$.sleeps') = 'object' END;

INSERT INTO dura_calls (task_id, step_name, tried, last_finished, open_calls, hung, may_hide_undo)
SELECT task_id, '', 0, json_extract(owed, '$.after'), COALESCE(json_extract(owed, '$.open'), '[]'),
       json_type(owed, '$.hung') IS 'true', json_type(owed, '$.may_hide') IS 'true'
FROM tasks WHERE state != 'completed' AND CASE WHEN json_valid(owed) THEN json_type(owed, '$.after') IN ('text', 'null') END
ON CONFLICT (task_id, step_name) DO UPDATE SET
    last_finished = excluded.last_finished, open_calls = excluded.open_calls, hung = excluded.hung, may_hide_undo = excluded.may_hide_undo;

-- Completed tasks keep their value, which nothing reads, since they may be most of the table.
UPDATE tasks SET owed = NULL
WHERE state != 'completed' AND CASE WHEN json_valid(owed) THEN json_type(owed, '$.after') IN ('text', 'null') END;
-- A notice and its descendants name the task that it is about.
ALTER TABLE tasks ADD COLUMN notice_of TEXT;

UPDATE tasks SET notice_of = json_extract(meta, '$."dura.notice_of"')
WHERE CASE WHEN instr(meta, '"dura.notice_of"') > 0 AND json_valid(meta) THEN json_type(meta, '$."dura.notice_of"') = 'text' END;

CREATE INDEX tasks_notices ON tasks (notice_of) WHERE notice_of IS NOT NULL;


-- Held and reserved slots get a table, and an unfinished emit is a chore, which may safely begin again.
-- A slot with damaged JSON has held no key, and is dropped. json_extract cuts a key at a NUL, so such a key is taken from the task.
CREATE TABLE dura_slots (
    kind        TEXT NOT NULL,
    holder      TEXT NOT NULL,
    limit_key   TEXT NOT NULL,
    task_id     TEXT NOT NULL DEFAULT '',
    worker      TEXT NOT NULL DEFAULT '',
    token       INTEGER NOT NULL DEFAULT 0,
    renewed_at  TEXT NOT NULL,
    has_skipped INTEGER NOT NULL DEFAULT 0,
    PRIMARY KEY (kind, holder)
) STRICT;

INSERT OR IGNORE INTO dura_slots (kind, holder, limit_key, task_id, worker, token, renewed_at, has_skipped)
SELECT CASE WHEN json_extract(value, '$.worker') = '' THEN 'reserved' WHEN key LIKE '% for ancestors' THEN 'ancestors' ELSE 'held' END,
       replace(key, ' for ancestors', ''), COALESCE((
           SELECT t.limit_key FROM runs r JOIN tasks t ON t.task_id = r.task_id WHERE r.run_id = state.key AND instr(state.value, '\u0000') > 0
       ), json_extract(value, '$.limit_key')),
       json_extract(value, '$.task_id'), json_extract(value, '$.worker'),
       CAST(json_extract(value, '$.token') AS INTEGER), updated_at, CASE json_type(value, '$.has_skipped') WHEN 'true' THEN 1 ELSE 0 END
FROM state WHERE CASE WHEN namespace = 'dura.slots' AND json_valid(value) THEN json_type(value, '$.limit_key') = 'text'
    AND json_type(value, '$.task_id') = 'text' AND json_type(value, '$.worker') = 'text' AND json_type(value, '$.token') = 'integer' END;

INSERT INTO dura_chores (kind, subject) SELECT 'wake', key FROM state WHERE namespace = 'dura.wakes';
DELETE FROM state WHERE namespace IN ('dura.slots', 'dura.cancels', 'dura.wakes');

-- What a call was, its name said. A wait for an event was only known to have no duration, so of the many such outcomes, only
-- those are marked that a rerun must warn of: their names have a part of the task's id.
ALTER TABLE checkpoints ADD COLUMN call TEXT;

UPDATE checkpoints SET call = CASE substr(checkpoint_name, 1, 4) WHEN 'emit' THEN 'emit' WHEN 'patc' THEN 'patch' ELSE 'send' END
WHERE rowid IN (SELECT rowid FROM checkpoints WHERE checkpoint_name GLOB 'emit(*' OR checkpoint_name GLOB 'patched(*' OR checkpoint_name GLOB 'send [''"]*')
AND (kind IS 'write') = (checkpoint_name NOT GLOB 'send *');

UPDATE checkpoints SET call = 'event'
WHERE rowid IN (SELECT rowid FROM checkpoints WHERE length(checkpoint_name) >= 8
                AND (instr(checkpoint_name, substr(task_id, 1, 8)) > 0 OR instr(checkpoint_name, substr(task_id, -8)) > 0))
AND COALESCE(kind, 'timeout') = 'timeout' AND microseconds IS NULL AND call IS NULL;

-- The question whether to undo a task lists its steps in doubt. The reason of the failed run had them as "TASK_ID STEP".
UPDATE waits SET question = json_set(question, '$.doubts', json((
    SELECT json_group_array(json_array(substr(s.value, 1, instr(s.value, ' ') - 1), substr(s.value, instr(s.value, ' ') + 1)))
    FROM runs r, json_each(CASE WHEN json_valid(r.failure_reason) THEN r.failure_reason END, '$.in_doubt') s
    WHERE r.run_id = json_extract(waits.question, '$.failed_run'))))
WHERE step_name = 'dura.undo' AND CASE WHEN json_valid(question) THEN json_type(question, '$.failed_run') = 'text' END;

-- A wait says what it waits for. That was parsed from the name of its event: PREFIX, PREFIX:SUBJECT or PREFIX:TASK_ID/SUBJECT.
-- The subject is cut from bytes, because substr ends a text at a NUL.
ALTER TABLE waits ADD COLUMN kind TEXT NOT NULL DEFAULT 'event';
ALTER TABLE waits ADD COLUMN subject TEXT NOT NULL DEFAULT '';
ALTER TABLE waits ADD COLUMN answer_form TEXT;

WITH prefixes (prefix, kind) AS (
    VALUES ('dura.sleep', 'sleep'), ('dura.poll', 'poll'), ('dura.awaited', 'awaited'), ('dura.answer:', 'answer'), ('dura.ended:', 'task'),
           ('dura.children:', 'children'), ('dura.limit:', 'limit'), ('dura.rate:', 'rate'), ('dura.message:', 'message')
)
UPDATE waits SET kind = CASE WHEN step_name = 'dura.family' AND p.kind = 'task' THEN 'family' ELSE p.kind END, subject = CASE
    WHEN p.kind IN ('children', 'message') THEN CAST(substr(CAST(event_name AS BLOB), instr(CAST(event_name AS BLOB), x'2f') + 1) AS TEXT)
    WHEN p.kind IN ('task', 'limit', 'rate') THEN CAST(substr(CAST(event_name AS BLOB), length(p.prefix) + 1) AS TEXT) ELSE '' END
FROM prefixes p WHERE event_name >= 'dura.' AND event_name < 'dura/' AND p.prefix IN (event_name, substr(event_name, 1, instr(event_name, ':')));

UPDATE waits SET answer_form = payload_form, payload_form = NULL WHERE kind = 'answer' AND payload_form IS NOT NULL;

-- A task that has sent a message was named in sent_by, as `task ID`.
ALTER TABLE dura_messages ADD COLUMN sender_id TEXT;
UPDATE dura_messages SET sender_id = substr(sent_by, 6), sent_by = NULL
WHERE sent_by GLOB 'task *' AND length(sent_by) BETWEEN 37 AND 41 AND substr(sent_by, 6) NOT GLOB '*[^0-9a-f-]*';

-- The steps that a replaced task had finished move from tasks.earlier_calls to rows.
ALTER TABLE dura_calls ADD COLUMN finished_in TEXT;
ALTER TABLE dura_calls ADD COLUMN finished_at TEXT;

INSERT INTO dura_calls (task_id, step_name, tried, finished_in, finished_at)
SELECT t.task_id, s.key, 0, json_extract(s.value, '$[0]'), COALESCE(json_extract(s.value, '$[1]'), t.enqueue_at)
FROM tasks t, json_each(CASE WHEN json_valid(t.earlier_calls) THEN t.earlier_calls END) s
WHERE t.state != 'completed' AND t.earlier_calls IS NOT NULL AND s.type = 'array'
ON CONFLICT (task_id, step_name) DO UPDATE SET finished_in = excluded.finished_in, finished_at = excluded.finished_at;

UPDATE tasks SET earlier_calls = NULL
WHERE task_id IN (SELECT task_id FROM dura_calls WHERE finished_in IS NOT NULL);
