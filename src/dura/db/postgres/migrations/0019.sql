-- Version 19. The migration of the same number in sqlite/migrations has the comments.
--
-- JSON is read with the functions of dialect.sql, which return NULL for damaged JSON. It is changed as text, since jsonb
-- would reorder its keys, change its numbers, and refuse some of its strings.

ALTER TABLE tasks ADD COLUMN former_key text COLLATE "C";

-- A task keeps the defaults of its parameters. Older tasks get them at their next claim.
ALTER TABLE tasks ADD COLUMN defaults text COLLATE "C";
ALTER TABLE dura_failed_calls ALTER COLUMN began_at DROP NOT NULL;

DO $$ DECLARE
    field record;
BEGIN
    -- A new store has no functions yet, and no rows.
    IF NOT EXISTS (SELECT FROM tasks) AND NOT EXISTS (SELECT FROM state) THEN
        RETURN;
    END IF;

    -- former_key is the last key.
    UPDATE tasks SET
        former_key = sqlite_json_extract(kept_times, '$.former_key'),
        kept_times = NULLIF(regexp_replace(kept_times, ', "former_key": ".*$', '}'),
                            '{"delay": null, "sleeps": {}, "asleep_in": null, "requeued_for": null}')
    WHERE CASE WHEN strpos(kept_times, '"former_key"') > 0 THEN sqlite_json_type(kept_times, '$.former_key') = 'text' END;

    UPDATE tasks t SET kept_times = format(
        '{"delay": [%s, %s], "sleeps": {}, "asleep_in": null, "requeued_for": null}', to_json(t.enqueue_at), to_json(r.available_at))
    FROM runs r
    WHERE t.state = 'cancelled' AND t.terminal_at IS NOT NULL AND t.cancellation IS NULL AND t.kept_times IS NULL
      AND t.attempts = 1 AND t.first_started_at IS NULL AND r.run_id = t.last_attempt_run
      AND r.available_at > t.enqueue_at AND r.available_at < COALESCE(t.deadline_at, '9999-12-31T23:59:59.999999+00:00');

    WITH first_recorded AS MATERIALIZED (
        SELECT c.task_id, min(e.attempt) AS attempt, count(*) AS recorded
        FROM dura_failed_calls c LEFT JOIN runs e ON e.run_id = c.run_id GROUP BY c.task_id
    ), unrecorded AS MATERIALIZED (
        SELECT r.task_id, r.attempt, r.run_id, r.failed_at, r.failure_reason AS reason, COALESCE(f.recorded, 0) AS recorded
        FROM runs r LEFT JOIN first_recorded f ON f.task_id = r.task_id
        WHERE r.state = 'failed' AND r.failed_at IS NOT NULL AND (f.attempt IS NULL OR r.attempt < f.attempt)
    ), failures AS MATERIALIZED (
        SELECT r.*, sqlite_json_extract(reason, '$.step') AS step,
               COALESCE(value_at(reason, '$.final')::text = 'true', false) AS is_final
        FROM unrecorded r JOIN tasks t ON t.task_id = r.task_id
        WHERE CASE WHEN strpos(reason, '"step"') > 0 THEN sqlite_json_type(reason, '$.step') = 'text' END
        AND (t.restarts = 0 OR t.attempts - r.attempt = (
            SELECT count(*) FROM runs l
            WHERE l.task_id = r.task_id AND l.attempt > r.attempt AND (l.state != 'completed' OR l.attempt = t.attempts)))
    ), calls AS (
        SELECT *, reason IS NOT DISTINCT FROM lag(reason) OVER earlier AS is_repeated,
               count(*) FILTER (WHERE is_final) OVER earlier AS requeues
        FROM failures WINDOW earlier AS (PARTITION BY task_id ORDER BY attempt ROWS BETWEEN UNBOUNDED PRECEDING AND 1 PRECEDING)
    ), numbered AS (
        SELECT *, row_number() OVER (PARTITION BY task_id, step, requeues ORDER BY attempt) AS number,
               row_number() OVER (PARTITION BY task_id ORDER BY attempt DESC) AS from_last
        FROM calls WHERE value_at(reason, '$.cause') IS NULL AND NOT (is_final AND is_repeated)
    )
    INSERT INTO dura_failed_calls (task_id, position, run_id, step_name, number, ended_at, error, rewound)
    -- A caller of fail_run may have named a step that does not fit into the index.
    SELECT task_id, 1 - from_last, run_id, step, number, failed_at, reason, 1 FROM numbered
    WHERE from_last + recorded <= 200 AND octet_length(step) <= 2000
    ON CONFLICT DO NOTHING;

    UPDATE runs SET failure_reason = regexp_replace(failure_reason, '[}][[:space:]]*$', format(', "origin": "%s"}', CASE
        WHEN sqlite_json_type(failure_reason, '$.class') IS DISTINCT FROM 'text'
            OR sqlite_json_extract(failure_reason, '$.class') LIKE 'dura.%.' || o.type
        THEN o.origin ELSE 'application' END))
    FROM (VALUES ('DeadlineExceeded', 'deadline'), ('EventTimeout', 'timeout'), ('TaskFailed', 'task'), ('UndoFailed', 'undoing')) o (type, origin)
    WHERE state = 'failed' AND CASE WHEN strpos(failure_reason, '"' || o.type || '"') > 0 THEN
        sqlite_json_extract(failure_reason, '$.type') = o.type AND value_at(failure_reason, '$.origin') IS NULL END;

    -- The reason is the first object inside an ending.
    UPDATE tasks SET ending = regexp_replace(ending, '"reason":[[:space:]]*[{]', format('"reason":{"origin": "%s", ', CASE
        WHEN sqlite_json_type(ending, '$.reason.class') IS DISTINCT FROM 'text'
            OR sqlite_json_extract(ending, '$.reason.class') LIKE 'dura.%.' || o.type
        THEN o.origin ELSE 'application' END))
    FROM (VALUES ('DeadlineExceeded', 'deadline'), ('EventTimeout', 'timeout'), ('TaskFailed', 'task'), ('UndoFailed', 'undoing')) o (type, origin)
    WHERE ending IS NOT NULL AND CASE WHEN strpos(ending, '"' || o.type || '"') > 0 THEN
        sqlite_json_extract(ending, '$.reason.type') = o.type AND value_at(ending, '$.reason.origin') IS NULL END;

    UPDATE state SET value = regexp_replace(value, '[}][[:space:]]*$', format(', "options": %s}', CASE
        WHEN sqlite_json_extract(value, '$.retention') IS NULL
        THEN CASE WHEN sqlite_json_extract(value, '$.failure_retention') IS NULL THEN '[]' ELSE '["failure_retention"]' END
        WHEN sqlite_json_extract(value, '$.retention') = sqlite_json_extract(value, '$.failure_retention') THEN '["retention"]'
        ELSE '["failure_retention", "retention"]' END))
    WHERE namespace = 'dura.retentions' AND value_at(value, '$.retention') IS NOT NULL AND value_at(value, '$.options') IS NULL;

    -- The last match is the task's own field. Its params come first, and may have the same keys.
    FOR field IN VALUES ('parent_id', '""'), ('parent_step', '""'), ('limit_key', '""'), ('limit_count', '0') LOOP
        UPDATE state SET value = regexp_replace(value, format('^(.*"%s": )%s', field.column1, field.column2), E'\\1null')
        WHERE namespace = 'dura.schedules' AND value_at(value, '$.task.' || field.column1)::text = field.column2;
    END LOOP;

    UPDATE state SET value = regexp_replace(value, '[}][[:space:]]*$', ', "on_task": true}')
    WHERE namespace = 'dura.audit' AND value_at(value, '$.on_task') IS NULL
      AND sqlite_json_extract(value, '$.action') IN ('extend', 'requeue', 'cancel', 'wake', 'release', 'answer');
END $$;

-- dura_calls has a row for each call that needs more than an outcome: its attempts, its effect, or that it is an undo step.
ALTER TABLE step_attempts RENAME TO dura_calls;
ALTER TABLE dura_calls RENAME CONSTRAINT step_attempts_pkey TO dura_calls_pkey;
ALTER TABLE dura_calls RENAME CONSTRAINT step_attempts_rowid_key TO dura_calls_rowid_key;
ALTER SEQUENCE step_attempts_rowid_seq RENAME TO dura_calls_rowid_seq;
ALTER TABLE dura_calls ADD COLUMN undo_kind text COLLATE "C", ADD COLUMN undo_position bigint, ADD COLUMN effect text COLLATE "C",
    ADD COLUMN effect_of text COLLATE "C", ADD COLUMN doubt text COLLATE "C", ADD COLUMN tried bigint NOT NULL DEFAULT 1;
ALTER TABLE tasks ADD COLUMN copied_from text COLLATE "C";

DO $$ BEGIN
    IF NOT EXISTS (SELECT FROM tasks) THEN
        RETURN;
    END IF;

    INSERT INTO dura_calls (task_id, step_name, tried, undo_kind, undo_position)
    SELECT t.task_id, s.value, 0, 'on_failure', min(s.key) + 1
    FROM tasks t, sqlite_json_each(value_at(t.owed, '$.steps')::text) s
    WHERE t.state != 'completed' AND t.owed IS NOT NULL AND octet_length(s.value) <= 2000 GROUP BY t.task_id, s.value
    ON CONFLICT (task_id, step_name) DO UPDATE SET undo_kind = excluded.undo_kind, undo_position = excluded.undo_position;

    UPDATE tasks SET owed = format('{"after": %s, "open": %s, "hung": %s}', COALESCE(value_at(owed, '$.after')::text, 'null'),
        COALESCE(value_at(owed, '$.open')::text, '[]'), COALESCE(value_at(owed, '$.hung')::text, 'false'))
    WHERE state != 'completed' AND owed IS NOT NULL AND value_at(owed, '$.steps') IS NOT NULL;

    INSERT INTO dura_calls (task_id, step_name, tried, undo_kind, undo_position)
    SELECT d.task_id, d.step_name, 0, 'on_failure', 0 FROM dura_discrepancies d JOIN tasks t ON t.task_id = d.task_id
    WHERE d.kind = 'undo_left' AND t.state != 'completed' AND d.restarts = t.restarts
    AND NOT EXISTS (SELECT FROM checkpoints c WHERE c.task_id = d.task_id AND c.checkpoint_name = d.step_name)
    ON CONFLICT (task_id, step_name) DO UPDATE SET
        undo_kind = COALESCE(dura_calls.undo_kind, excluded.undo_kind), undo_position = COALESCE(dura_calls.undo_position, 0);

    DELETE FROM dura_discrepancies d WHERE kind = 'may_have_happened'
        OR (kind = 'undo_left' AND (SELECT terminal_at IS NULL FROM tasks t WHERE t.task_id = d.task_id));

    UPDATE tasks t SET copied_from = substr(c.checkpoint_name, 67) FROM (
        SELECT DISTINCT ON (task_id) task_id, checkpoint_name FROM checkpoints
        WHERE kind = 'write' AND starts_with(checkpoint_name, 'begins irreversible step: the work that this copy keeps from task ')
        ORDER BY task_id, rowid) c
    WHERE c.task_id = t.task_id;

    UPDATE dura_discrepancies SET step_name = '' WHERE kind IN ('irreversible', 'work_left')
    AND step_name = (SELECT 'the work that this copy keeps from task ' || t.copied_from FROM tasks t WHERE t.task_id = dura_discrepancies.task_id);

    UPDATE tasks SET ending = replace(ending, '"the work that this copy keeps from task ' || copied_from || '"', '""')
    WHERE task_id IN (SELECT task_id FROM dura_discrepancies WHERE kind = 'irreversible' AND step_name = '') AND copied_from IS NOT NULL;

    INSERT INTO dura_calls (task_id, step_name, tried, effect, doubt)
    SELECT task_id, substr(checkpoint_name, 27), 0,
           CASE state WHEN '{"returned": "transaction"}' THEN 'transaction' WHEN '{"returned": "declined"}' THEN 'declined'
               WHEN '{"returned": "finished"}' THEN 'finished' ELSE 'begun' END,
           CASE state WHEN '{"returned": "repeated"}' THEN 'open' WHEN '{"returned": "doubted"}' THEN 'asked' END
    FROM checkpoints WHERE kind = 'write' AND starts_with(checkpoint_name, 'begins irreversible step: ')
    AND NOT starts_with(checkpoint_name, 'begins irreversible step: the work that this copy keeps from task ')
    ON CONFLICT (task_id, step_name) DO UPDATE SET effect = excluded.effect, doubt = excluded.doubt;

    DELETE FROM checkpoints WHERE kind = 'write' AND starts_with(checkpoint_name, 'begins irreversible step: ');

    UPDATE dura_calls SET doubt = 'asked' WHERE effect IS NOT NULL AND doubt IS NULL AND task_id || ' ' || step_name IN (
        SELECT s.value FROM waits w JOIN runs r ON r.task_id = w.task_id,
            sqlite_json_each(value_at(r.failure_reason, '$.in_doubt')::text) s
        WHERE w.step_name = 'dura.undo');

    UPDATE dura_calls SET doubt = 'dismissed' WHERE effect IS NOT NULL AND task_id || ' ' || step_name IN (
        SELECT s.value FROM tasks t, sqlite_json_each(value_at(t.ending, '$.reason.in_doubt')::text) s
        WHERE strpos(t.ending, '"in_doubt"') > 0)
    AND (SELECT d.ending IS NOT NULL OR d.terminal_at IS NOT NULL FROM tasks d WHERE d.task_id = dura_calls.task_id);
END $$;

-- A payload's classes have a column. A message had its class in a note inside its JSON, and an answer in a key beside it.
ALTER TABLE events ADD COLUMN classes text COLLATE "C";
ALTER TABLE dura_messages ADD COLUMN classes text COLLATE "C";
ALTER TABLE dura_items ADD COLUMN classes text COLLATE "C";
ALTER TABLE checkpoints ADD COLUMN classes text COLLATE "C";
ALTER TABLE checkpoints ADD COLUMN unchecked bigint;

DO $$ BEGIN
    IF NOT EXISTS (SELECT FROM tasks) THEN
        RETURN;
    END IF;

    UPDATE dura_messages SET classes = value_at(value, '$.$dura.class')::text, value = regexp_replace(
        value, '(, |)"[$]dura": [{]"class": "[^"]*"[}]([}])$|, "class": "[^"]*"([}][}])$', E'\\2\\3')
    WHERE CASE WHEN strpos(value, '"$dura"') > 0 THEN sqlite_json_type(value, '$.$dura.class') = 'text' END;

    UPDATE checkpoints SET classes = value_at(state, '$.$dura.class')::text, state = regexp_replace(
        state, '(, |)"[$]dura": [{]"class": "[^"]*"[}]([}])$|, "class": "[^"]*"([}][}])$', E'\\2\\3')
    WHERE CASE WHEN kind = 'message' AND strpos(state, '"$dura"') > 0 THEN sqlite_json_type(state, '$.$dura.class') = 'text' END;

    UPDATE events SET classes = value_at(payload, '$.class')::text
    WHERE CASE WHEN event_name LIKE 'dura.answer:%' THEN sqlite_json_type(payload, '$.class') = 'text' END;

    UPDATE checkpoints SET classes = value_at(state, '$.class')::text
    WHERE CASE WHEN kind = 'answer' THEN sqlite_json_type(state, '$.class') = 'text' END;

    UPDATE checkpoints SET unchecked = 1 WHERE (task_id, checkpoint_name) IN (
        SELECT task_id, sqlite_json_extract(unfit_payload, '$.step') FROM runs
        WHERE unfit IS NOT NULL AND sqlite_json_extract(unfit_payload, '$.claim') = claim_token::text);

    UPDATE runs SET unfit_payload = regexp_replace(unfit_payload, ', "outcomes": [0-9]+[}]$', '}')
    WHERE sqlite_json_type(unfit_payload, '$.outcomes') IS NOT NULL;
END $$;

-- A task without a context waits for another task without being suspended.
ALTER TABLE checkpoints ADD COLUMN awaited bigint;
ALTER TABLE waits ADD COLUMN blocking_claim bigint, ADD COLUMN resuming bigint;
CREATE INDEX waits_blocking ON waits (task_id) WHERE blocking_claim IS NOT NULL;

-- Spawns and sends are matched by exact rules. unused_params keeps its values, which are the only record of a dropped call.
DELETE FROM dura_discrepancies WHERE kind IN ('map', 'started_again');
DROP INDEX IF EXISTS checkpoints_unused;
ALTER TABLE checkpoints ADD COLUMN series text COLLATE "C";
ALTER TABLE checkpoints ADD COLUMN number bigint;
ALTER TABLE checkpoints ADD COLUMN handling text COLLATE "C";
ALTER TABLE checkpoints ADD COLUMN made_in text COLLATE "C";
ALTER TABLE tasks ADD COLUMN begun_before_3 bigint;

UPDATE tasks SET begun_before_3 = 1
WHERE state != 'completed' AND (attempts > 1 OR (first_started_at IS NOT NULL AND COALESCE(first_claim, 1) != 0));

-- A spawn's name was its series and its number, as in "mail #2", unless that is its key. A fork added " fork N DIGEST" to the series.
WITH spawns AS (
    SELECT c.task_id, c.checkpoint_name AS name, rtrim(c.checkpoint_name, '0123456789') AS stem, COALESCE(t.idempotency_key, t.former_key, '') AS key,
           c.kind = 'spawn' AND (SELECT p.undoes = 1 FROM tasks p WHERE p.task_id = c.task_id) AS is_between_steps
    FROM checkpoints c LEFT JOIN tasks t ON t.task_id = c.child_id WHERE c.child_id IS NOT NULL
), numbered AS (
    SELECT *, right(stem, 2) = ' #' AND length(name) - length(stem) BETWEEN 1 AND 9 AND (key = '' OR right(name, length(key)) != key) AS has_number FROM spawns
), named AS MATERIALIZED (
    SELECT task_id, name, is_between_steps, CASE WHEN has_number THEN substr(stem, 1, length(stem) - 2) ELSE name END AS series,
           CASE WHEN has_number THEN CAST(substr(name, length(stem) + 1) AS bigint) ELSE 1 END AS number
    FROM numbered
)
UPDATE checkpoints SET
    series = CASE WHEN n.series ~ ' fork [0-9.]+ [0-9a-f]{16}$'
        THEN substr(n.series, 1, strpos(n.series, ' fork ') - 1) || CASE WHEN n.is_between_steps THEN ' fork' ELSE '' END ELSE n.series END,
    number = n.number, handling = CASE WHEN failure_path IS NOT NULL THEN 'fatal_error' END, failure_path = NULL
FROM named n WHERE checkpoints.task_id = n.task_id AND checkpoints.checkpoint_name = n.name;

-- A child that was spawned to handle a failure is independent of its parent, like that of an undo step.
ALTER TABLE tasks RENAME COLUMN spawned_by_undo TO independent;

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
SELECT 'dura.slots', run_id, '{"limit_key": ' || to_json(held_key)::text || ', "task_id": "", "worker": "", "token": 0}', '2000-01-01T00:00:00.000000+00:00'
FROM dura_cancelled WHERE held_key IS NOT NULL ON CONFLICT DO NOTHING;

INSERT INTO task_count_shards AS c (queue, task_name, state, tasks)
SELECT queue, task_name, state, sum(tasks)
FROM (SELECT queue, task_name, state, -1 AS tasks FROM dura_cancelled UNION ALL SELECT queue, task_name, 'cancelled', 1 FROM dura_cancelled) moves
WHERE true GROUP BY queue, task_name, state
ON CONFLICT (queue, task_name, state, shard) DO UPDATE SET tasks = c.tasks + excluded.tasks;

DROP TABLE dura_cancelled;
DELETE FROM state WHERE namespace = 'dura.cancels' AND value IN ('true', 'false');

-- A task stops its family before its steps of on_failure, and says when those have begun.
ALTER TABLE tasks ADD COLUMN finishes_for text COLLATE "C";
ALTER TABLE tasks ADD COLUMN undo_began_at text COLLATE "C";
DELETE FROM dura_discrepancies WHERE kind = 'child_not_undone';

DO $$ BEGIN
    IF EXISTS (SELECT FROM tasks) THEN
        UPDATE tasks SET undo_began_at = COALESCE(terminal_at, enqueue_at) WHERE ending IS NOT NULL AND value_at(ending, '$.state') IS NOT NULL
            AND value_at(ending, '$.only_exits')::text IS DISTINCT FROM 'true'
            AND COALESCE(value_at(ending, '$.intact')::text, CASE WHEN terminal_at IS NOT NULL THEN 'false' END) = 'false';
    END IF;
END $$;

-- A task without a context that was suspended starts again, and must get the children of its attempt even with repeat_spawns.
UPDATE checkpoints SET awaited = 1 WHERE kind = 'spawn' AND (task_id, owner_run_id) IN (
    SELECT t.task_id, t.last_attempt_run FROM tasks t WHERE t.begun_before_3 = 1 AND t.undoes = 0 AND t.terminal_at IS NULL AND (
        EXISTS (SELECT 1 FROM waits w WHERE w.task_id = t.task_id AND w.event_name LIKE 'dura.ended:%' AND w.unreached IS NULL)
        OR EXISTS (SELECT 1 FROM checkpoints r WHERE r.task_id = t.task_id AND r.kind IN ('result', 'failed_result')
                   AND r.owner_run_id = t.last_attempt_run)));

-- A task names its schedule. Its key was schedule:NAME@TIME, or schedule:NAME@ID@TIME if an operator ran the schedule.
ALTER TABLE tasks ADD COLUMN schedule text COLLATE "C";

UPDATE tasks SET schedule = regexp_replace(substr(idempotency_key, 10), '(@[0-9a-f]{32})?@[^@]*$', '')
WHERE scheduled_for IS NOT NULL AND state != 'completed' AND idempotency_key LIKE 'schedule:%@%';

CREATE INDEX tasks_scheduled ON tasks (schedule, rowid) WHERE schedule IS NOT NULL AND terminal_at IS NULL;

-- A schedule may hold due times. Its "missed" is null unless the program has passed one, and "once" was the default.
ALTER TABLE dura_schedules ADD COLUMN held_since text COLLATE "C";
CREATE INDEX dura_schedules_held ON dura_schedules (task_name, held_since, name) WHERE held_since IS NOT NULL;

UPDATE dura_schedules SET value = regexp_replace(value, '"missed": "once", "next_at"', '"missed": null, "next_at"');

-- A reader of a stream learns that items were dropped before it read them.
ALTER TABLE tasks ADD COLUMN dropped_items text COLLATE "C";

-- A step's outcome says which code has stored it. If the code between steps has failed last, that run's steps may be an except block's.
DROP FUNCTION IF EXISTS keep_steps(text, text[], text[], text[], text[], bigint[], bigint[]);
ALTER TABLE checkpoints ADD COLUMN code text COLLATE "C";
ALTER TABLE checkpoints ADD COLUMN role text COLLATE "C";
ALTER TABLE checkpoints ADD COLUMN place text COLLATE "C";

-- Without `+ 0`, the planner may search the index of all rowids for each task.
UPDATE checkpoints SET role = 'handler' WHERE (task_id, owner_run_id) IN (
    SELECT t.task_id, r.run_id FROM tasks t
    JOIN runs r ON r.run_id = (SELECT c.owner_run_id FROM checkpoints c WHERE c.task_id = t.task_id ORDER BY c.rowid + 0 DESC LIMIT 1)
    WHERE t.begun_before_3 = 1 AND r.state = 'failed' AND strpos(r.failure_reason, '"step"') = 0
      AND NOT EXISTS (SELECT 1 FROM waits w WHERE w.task_id = t.task_id AND w.step_name NOT LIKE 'dura.%'));

-- Every role that may use `checkpoints` may use a new table, whichever role upgrades. A sequence follows the owner of its table.
CREATE OR REPLACE FUNCTION share_new_table(new_table text) RETURNS void LANGUAGE plpgsql AS $$ DECLARE
    given record;
BEGIN
    EXECUTE format('ALTER TABLE %s OWNER TO %s', new_table, (SELECT relowner::regrole FROM pg_class WHERE oid = 'checkpoints'::regclass));
    FOR given IN
        SELECT pair.added, acl.* FROM (VALUES
            ('checkpoints', 'TABLE ' || new_table),
            (pg_get_serial_sequence('checkpoints', 'rowid'), (
                SELECT 'SEQUENCE ' || pg_get_serial_sequence(new_table, attname) FROM pg_attribute
                WHERE attrelid = new_table::regclass AND attname = 'rowid'))
        ) pair (model, added) JOIN pg_class c ON c.oid = pair.model::regclass, aclexplode(c.relacl) acl
        WHERE pair.added IS NOT NULL
    LOOP
        EXECUTE format('GRANT %s ON %s TO %s %s', given.privilege_type, given.added,
                       CASE given.grantee WHEN 0 THEN 'PUBLIC' ELSE given.grantee::regrole::text END,
                       CASE WHEN given.is_grantable THEN 'WITH GRANT OPTION' END);
    END LOOP;
END $$;

-- Single facts about the store as a whole.
CREATE TABLE dura_meta (
    key        text COLLATE "C" PRIMARY KEY,
    value      text COLLATE "C" NOT NULL,
    updated_at text COLLATE "C" NOT NULL,
    rowid      bigint GENERATED BY DEFAULT AS IDENTITY UNIQUE
);
SELECT share_new_table('dura_meta');
-- A change that takes several transactions is a chore.
CREATE TABLE dura_chores (
    kind text COLLATE "C" NOT NULL,
    subject text COLLATE "C" NOT NULL,
    cursor bigint NOT NULL DEFAULT 0,
    rowid bigint GENERATED BY DEFAULT AS IDENTITY UNIQUE,
    PRIMARY KEY (kind, subject)
);
SELECT share_new_table('dura_chores');

INSERT INTO dura_chores (kind, subject)
SELECT CASE namespace WHEN 'dura.removals' THEN 'removal' ELSE 'family' END, key FROM state
WHERE namespace IN ('dura.removals', 'dura.families');
DELETE FROM state WHERE namespace IN ('dura.removals', 'dura.families');

-- The audit log has its own tables.
CREATE TABLE dura_audit (
    entry_id text COLLATE "C" PRIMARY KEY,
    at       text COLLATE "C" NOT NULL,
    actor    text COLLATE "C" NOT NULL,
    action   text COLLATE "C" NOT NULL,
    target   text COLLATE "C" NOT NULL,
    run_id   text COLLATE "C",
    before   text COLLATE "C",
    after    text COLLATE "C",
    reason   text COLLATE "C",
    on_task  bigint NOT NULL,
    total    bigint,
    changed  bigint,
    skipped  bigint,
    refused  bigint,
    ended    text COLLATE "C",
    each     text COLLATE "C",
    original text COLLATE "C",
    rowid    bigint GENERATED BY DEFAULT AS IDENTITY UNIQUE
);
SELECT share_new_table('dura_audit');

CREATE TABLE dura_audit_targets (
    entry_id text COLLATE "C" NOT NULL,
    target   text COLLATE "C" NOT NULL,
    rowid    bigint GENERATED BY DEFAULT AS IDENTITY CONSTRAINT dura_audit_targets_rowid_key PRIMARY KEY
);
SELECT share_new_table('dura_audit_targets');

DO $$ BEGIN
    IF NOT EXISTS (SELECT FROM state WHERE namespace IN ('dura.audit', 'dura.audit.targets')) THEN
        RETURN;
    END IF;

    WITH entries AS MATERIALIZED (
        SELECT key, value, updated_at, value_at(value, '$') AS entry FROM state WHERE namespace = 'dura.audit'
    )
    INSERT INTO dura_audit
    SELECT key, COALESCE(updated_at, ''), COALESCE(entry ->> 'actor', ''), COALESCE(entry ->> 'action', ''),
           COALESCE(entry ->> 'target', ''), entry ->> 'run_id', entry ->> 'before', entry ->> 'after', entry ->> 'reason',
           COALESCE((entry -> 'on_task')::text = 'true', false)::int,
           substring((entry -> 'total')::text FROM '^-?[0-9]{1,18}$')::bigint,
           substring((entry -> 'changed')::text FROM '^-?[0-9]{1,18}$')::bigint,
           substring((entry -> 'skipped')::text FROM '^-?[0-9]{1,18}$')::bigint,
           substring((entry -> 'refused')::text FROM '^-?[0-9]{1,18}$')::bigint,
           entry ->> 'ended', entry ->> 'each',
           CASE WHEN CASE WHEN strpos(entry::text, E'\\ufffd') = 0 AND entry ->> 'at' = updated_at THEN
               (SELECT string_agg(j.key, ' ') FROM json_each(entry) j WHERE j.key != 'on_task' OR j.value::text != 'true') IN (
                   'at actor action target run_id before after reason',
                   'at actor action target run_id before after reason total changed skipped refused ended each')
           END THEN NULL ELSE value END
    FROM entries ORDER BY key;

    INSERT INTO dura_audit_targets
    SELECT regexp_replace(s.key, ':[0-9]*$', ''), j.value FROM state s, sqlite_json_each(s.value) j
    WHERE s.namespace = 'dura.audit.targets' AND j.value IS NOT NULL;

    DELETE FROM state WHERE namespace IN ('dura.audit', 'dura.audit.targets');
END $$;

CREATE INDEX dura_audit_target ON dura_audit (target) WHERE length(target) <= 64;
CREATE INDEX dura_audit_targets_target ON dura_audit_targets (target) WHERE length(target) <= 64;
CREATE INDEX dura_audit_targets_entry ON dura_audit_targets (entry_id);

-- A queue has a row while it is paused or has a limit.
CREATE TABLE dura_queues (
    queue        text COLLATE "C" PRIMARY KEY,
    concurrency  bigint,
    paused_at    text COLLATE "C",
    paused_by    text COLLATE "C",
    pause_reason text COLLATE "C",
    rowid        bigint GENERATED BY DEFAULT AS IDENTITY UNIQUE
);
CREATE INDEX dura_queues_paused ON dura_queues (paused_at) WHERE paused_at IS NOT NULL;
SELECT share_new_table('dura_queues');

-- The task that replaces another, what a worker could not read, and the facts of a failure are columns.
ALTER TABLE tasks ADD COLUMN replaced_by text COLLATE "C";
ALTER TABLE runs ADD COLUMN unfit_kind text COLLATE "C";
ALTER TABLE runs ADD COLUMN error_type text COLLATE "C";
ALTER TABLE runs ADD COLUMN error_origin text COLLATE "C";
ALTER TABLE runs ADD COLUMN failed_step text COLLATE "C";
ALTER TABLE runs ADD COLUMN uses_attempt bigint;
ALTER TABLE runs ADD COLUMN is_final bigint;
ALTER TABLE runs ADD COLUMN gave_up bigint;

DO $$ BEGIN
    -- A new store has no functions yet, and no rows.
    IF NOT EXISTS (SELECT FROM tasks) AND NOT EXISTS (SELECT FROM state WHERE namespace IN ('dura.paused', 'dura.concurrency')) THEN
        RETURN;
    END IF;

    INSERT INTO dura_queues (queue, paused_at, paused_by, pause_reason)
    SELECT key, updated_at, sqlite_json_extract(value, '$.by'), sqlite_json_extract(value, '$.reason')
    FROM state WHERE namespace = 'dura.paused';

    INSERT INTO dura_queues (queue, concurrency)
    SELECT key, CASE WHEN value ~ '^\d{1,19}$' THEN least(value::numeric, 9223372036854775807) ELSE 0 END
    FROM state WHERE namespace = 'dura.concurrency'
    ON CONFLICT (queue) DO UPDATE SET concurrency = excluded.concurrency;

    DELETE FROM state WHERE namespace IN ('dura.paused', 'dura.concurrency');

    -- The key follows the reason, so the last match is the right one.
    UPDATE tasks SET replaced_by = sqlite_json_extract(ending, '$.replaced_by'),
        ending = regexp_replace(ending, '^(.*), ?"replaced_by": ?"[^"]*"', '\1')
    WHERE state IN ('failed', 'cancelled') AND terminal_at IS NOT NULL
      AND CASE WHEN strpos(ending, '"replaced_by"') > 0 THEN sqlite_json_type(ending, '$.replaced_by') = 'text' END;

    UPDATE runs SET unfit_kind = CASE WHEN unfit LIKE 'the undo step%' THEN 'undo_step' ELSE 'payload' END
    WHERE state IN ('pending', 'running', 'sleeping') AND (unfit LIKE 'the undo step%' OR unfit LIKE 'the payload of its event%');

    WITH RECURSIVE errors (run_id, error) AS (
        SELECT run_id, value_at(failure_reason, '$.exception') FROM runs
        WHERE state = 'failed' AND strpos(failure_reason, 'dura.errors:GiveUp') > 0
        UNION ALL
        SELECT run_id, inside.value FROM errors, json_array_elements(CASE
            WHEN json_typeof(error -> 'members') = 'array' THEN error -> 'members'
            WHEN error ->> 'classes' ~ '"dura\.errors:(Step|Task)Failed"' THEN json_build_array(error -> 'cause') END) inside
    ), give_ups AS MATERIALIZED (
        SELECT run_id FROM errors GROUP BY run_id HAVING bool_and(CASE
            WHEN error ->> 'on_purpose' = 'false' THEN false
            WHEN json_typeof(error -> 'members') = 'array' THEN json_array_length(error -> 'members') > 0
            WHEN error ->> 'classes' ~ '"dura\.errors:(Step|Task)Failed"' THEN true
            WHEN strpos(error ->> 'classes', '"dura.app.running.suspects:PoisonRun"') > 0 THEN false
            ELSE COALESCE(strpos(error ->> 'classes', '"dura.errors:GiveUp"') > 0, false) END)
    ), failures AS MATERIALIZED (
        SELECT r.run_id, value_at(r.failure_reason, '$') AS reason, g.run_id IS NOT NULL AS gave_up
        FROM runs r LEFT JOIN give_ups g ON g.run_id = r.run_id WHERE r.state = 'failed'
    )
    UPDATE runs SET
        error_type = substr(reason ->> 'type', 1, 150),
        error_origin = CASE json_typeof(reason -> 'origin') WHEN 'string' THEN reason ->> 'origin' END,
        failed_step = CASE json_typeof(reason -> 'step') WHEN 'string' THEN reason ->> 'step' END,
        uses_attempt = (COALESCE(reason ->> 'step', reason ->> 'retry_after') IS NULL)::int,
        is_final = ((reason -> 'final')::text IS NOT DISTINCT FROM 'true')::int, gave_up = f.gave_up::int
    FROM failures f WHERE runs.run_id = f.run_id AND reason IS NOT NULL;
END $$;
-- What applications declare about a task name has one row.
CREATE TABLE dura_definitions (
    task_name text COLLATE "C" NOT NULL,
    retention text COLLATE "C",
    expectation text COLLATE "C",
    notices text COLLATE "C",
    rowid bigint GENERATED BY DEFAULT AS IDENTITY UNIQUE,
    PRIMARY KEY (task_name)
);
SELECT share_new_table('dura_definitions');

INSERT INTO dura_definitions (task_name, retention, expectation, notices)
SELECT key, max(CASE namespace WHEN 'dura.retentions' THEN value END), max(CASE namespace WHEN 'dura.expectations' THEN value END),
       max(CASE namespace WHEN 'dura.notices' THEN value END)
FROM state WHERE namespace IN ('dura.retentions', 'dura.expectations', 'dura.notices') GROUP BY key;

-- What pools report about themselves has tables.
CREATE TABLE dura_failing_jobs (
    reporter text COLLATE "C" NOT NULL,
    position bigint NOT NULL,
    name text COLLATE "C" NOT NULL,
    host text COLLATE "C" NOT NULL,
    pid bigint NOT NULL,
    began_at text COLLATE "C" NOT NULL,
    seen_at text COLLATE "C" NOT NULL,
    error text COLLATE "C" NOT NULL,
    rowid bigint GENERATED BY DEFAULT AS IDENTITY UNIQUE,
    PRIMARY KEY (reporter, position)
);
SELECT share_new_table('dura_failing_jobs');

CREATE TABLE dura_stale_runs (
    worker_id text COLLATE "C" NOT NULL,
    noted_at text COLLATE "C" NOT NULL,
    left_run text COLLATE "C",
    task_id text COLLATE "C",
    task_name text COLLATE "C",
    was_taken bigint,
    step_name text COLLATE "C",
    stack text COLLATE "C",
    rowid bigint GENERATED BY DEFAULT AS IDENTITY UNIQUE,
    PRIMARY KEY (worker_id)
);
SELECT share_new_table('dura_stale_runs');

-- The reports matter only while their processes live, so a damaged one is dropped.
DO $$ BEGIN
    IF NOT EXISTS (SELECT FROM state WHERE namespace IN ('dura.jobs', 'dura.stale')) THEN
        RETURN;
    END IF;

    INSERT INTO dura_failing_jobs (reporter, position, name, host, pid, began_at, seen_at, error)
    SELECT s.key, j.number - 1, j.job ->> 'name', j.job ->> 'host', (j.job ->> 'pid')::bigint, j.job ->> 'since',
           s.updated_at, COALESCE((j.job -> 'error')::text, 'null')
    FROM (SELECT key, updated_at, value_at(value, '$') AS jobs FROM state WHERE namespace = 'dura.jobs') s,
         json_array_elements(CASE json_typeof(s.jobs) WHEN 'array' THEN s.jobs END) WITH ORDINALITY j (job, number)
    WHERE j.job ->> 'pid' ~ '^[0-9]{1,18}$' AND (j.job ->> 'name', j.job ->> 'host', j.job ->> 'since') IS NOT NULL;

    INSERT INTO dura_stale_runs (worker_id, noted_at, left_run, task_id, task_name, was_taken, step_name, stack)
    SELECT key, updated_at, report ->> 'left', report ->> 'task', report ->> 'name',
           ((report -> 'taken')::text = 'true')::int, report ->> 'step', (report -> 'stack')::text
    FROM (SELECT key, updated_at, value_at(value, '$') AS report FROM state WHERE namespace = 'dura.stale') s
    WHERE report IS NOT NULL;
END $$;

ALTER TABLE dura_pools ADD COLUMN renews_leases bigint NOT NULL DEFAULT 0;
UPDATE dura_pools SET renews_leases = 1 WHERE strpos(definitions, '"form": {') > 0;

-- So have the statistics.
CREATE TABLE dura_health (
    task_name text COLLATE "C" NOT NULL,
    has_symptoms bigint NOT NULL,
    value text COLLATE "C" NOT NULL,
    rowid bigint GENERATED BY DEFAULT AS IDENTITY UNIQUE,
    PRIMARY KEY (task_name)
);
SELECT share_new_table('dura_health');

INSERT INTO dura_health (task_name, has_symptoms, value)
SELECT key, (strpos(value, '"symptoms": []') = 0)::integer, value FROM state WHERE namespace = 'dura.health';

CREATE TABLE dura_removed_counts (
    seconds bigint NOT NULL,
    period text COLLATE "C" NOT NULL,
    completed bigint NOT NULL,
    failed bigint NOT NULL,
    rowid bigint GENERATED BY DEFAULT AS IDENTITY UNIQUE,
    PRIMARY KEY (seconds, period)
);
SELECT share_new_table('dura_removed_counts');

INSERT INTO dura_removed_counts (seconds, period, completed, failed)
SELECT CASE namespace WHEN 'dura.history' THEN 3600 ELSE 10 END, key, counts[1]::bigint, counts[2]::bigint
FROM state, regexp_match(value, '^[[]([0-9]{1,18}), ?([0-9]{1,18})]$') counts
WHERE namespace IN ('dura.history', 'dura.history.recent') AND counts IS NOT NULL;

INSERT INTO dura_meta (key, value, updated_at)
SELECT CASE namespace WHEN 'dura.recording' THEN 'recording.' ELSE 'cleanup.' END || key, value, updated_at FROM state
WHERE namespace IN ('dura.recording', 'dura.retention');

-- Declared schedules join the added ones. A damaged one is due, so that its pools report it.
ALTER TABLE dura_schedules ADD COLUMN added bigint NOT NULL DEFAULT 1;
DROP INDEX dura_schedules_due;
CREATE INDEX dura_schedules_due ON dura_schedules (task_name, due_at) WHERE added = 1;
CREATE INDEX dura_schedules_declared ON dura_schedules (name) WHERE added = 0;
DELETE FROM dura_schedules WHERE name IN (SELECT key FROM state WHERE namespace = 'dura.schedules');

DO $$ BEGIN
    -- A new store has no functions yet, and no rows.
    IF EXISTS (SELECT FROM state WHERE namespace = 'dura.schedules') THEN
        INSERT INTO dura_schedules (name, task_name, due_at, value, stuck_on, added)
        SELECT key, COALESCE(sqlite_json_extract(value, '$.task.task_name'), ''),
               CASE WHEN NOT is_paused THEN COALESCE(sqlite_json_extract(value, '$.next_at'), updated_at) END, value,
               CASE WHEN NOT is_paused AND sqlite_json_extract(value, '$.overlap') = 'skip' AND value_at(value, '$.skipped.is_stuck')::text = 'true'
                   THEN sqlite_json_extract(value, '$.skipped.task_id') END, 0
        FROM (SELECT *, sqlite_json_type(value, '$.paused') IS NOT DISTINCT FROM 'object' AS is_paused FROM state
              WHERE namespace = 'dura.schedules') declared;
    END IF;
END $$;

DELETE FROM state WHERE namespace IN (
    'dura.retentions', 'dura.expectations', 'dura.notices', 'dura.jobs', 'dura.stale', 'dura.health', 'dura.history',
    'dura.history.recent', 'dura.recording', 'dura.retention', 'dura.schedules');

-- The mark of `dura copy` is a fact about the store as a whole.
INSERT INTO dura_meta (key, value, updated_at) SELECT 'copy', value, updated_at FROM state WHERE namespace = 'dura.copy' AND key = 'mark';
DELETE FROM state WHERE namespace = 'dura.copy';

-- Both databases show the counters of tasks in the same columns.
CREATE VIEW dura_counts AS
SELECT queue, task_name, state, sum(tasks)::bigint AS tasks FROM task_count_shards GROUP BY queue, task_name, state;
SELECT share_new_table('dura_counts');

-- dura_calls takes in the saved delay and sleeps of tasks.kept_times, and tasks.owed.
ALTER TABLE dura_calls ADD COLUMN sleep_since text COLLATE "C", ADD COLUMN sleep_until text COLLATE "C", ADD COLUMN is_asleep bigint,
    ADD COLUMN last_finished text COLLATE "C", ADD COLUMN open_calls text COLLATE "C", ADD COLUMN hung bigint, ADD COLUMN may_hide_undo bigint;
ALTER TABLE tasks ADD COLUMN requeued_for text COLLATE "C";

DO $$ BEGIN
    IF NOT EXISTS (SELECT FROM tasks) THEN
        RETURN;
    END IF;

    WITH kept AS MATERIALIZED (
        SELECT task_id, kept_times FROM tasks
        WHERE state != 'completed' AND kept_times IS NOT NULL AND sqlite_json_type(kept_times, '$.sleeps') = 'object'
    ), spans AS (
        SELECT task_id, '' AS step, value_at(kept_times, '$.delay') AS span, NULL AS is_asleep FROM kept
        UNION ALL SELECT task_id, s.key, s.value, CASE WHEN s.key = sqlite_json_extract(kept_times, '$.asleep_in') THEN 1 END
        FROM kept, json_each(value_at(kept_times, '$.sleeps')) s
    )
    INSERT INTO dura_calls (task_id, step_name, tried, sleep_since, sleep_until, is_asleep)
    SELECT DISTINCT ON (task_id, step) task_id, step, 0, span ->> 0, span ->> 1, is_asleep FROM spans
    WHERE json_typeof(span) = 'array' AND octet_length(step) <= 2000
    ON CONFLICT (task_id, step_name) DO UPDATE SET sleep_since = excluded.sleep_since, sleep_until = excluded.sleep_until, is_asleep = excluded.is_asleep;

    UPDATE tasks SET requeued_for = sqlite_json_extract(kept_times, '$.requeued_for'), kept_times = NULL
    WHERE kept_times IS NOT NULL AND sqlite_json_type(kept_times, '$.sleeps') = 'object';

    WITH moved AS (
        UPDATE tasks t SET owed = NULL FROM tasks before
        WHERE before.task_id = t.task_id AND t.state != 'completed' AND t.owed IS NOT NULL AND json_typeof(value_at(t.owed, '$.after')) IN ('string', 'null')
        RETURNING t.task_id, before.owed
    )
    INSERT INTO dura_calls (task_id, step_name, tried, last_finished, open_calls, hung, may_hide_undo)
    SELECT task_id, '', 0, sqlite_json_extract(owed, '$.after'), COALESCE(value_at(owed, '$.open')::text, '[]'),
           (value_at(owed, '$.hung')::text = 'true')::int, (value_at(owed, '$.may_hide')::text = 'true')::int
    FROM moved
    ON CONFLICT (task_id, step_name) DO UPDATE SET
        last_finished = excluded.last_finished, open_calls = excluded.open_calls, hung = excluded.hung, may_hide_undo = excluded.may_hide_undo;
END $$;
-- A notice and its descendants name the task that it is about.
ALTER TABLE tasks ADD COLUMN notice_of text COLLATE "C";

UPDATE tasks SET notice_of = substring(meta FROM '"dura[.]notice_of": ?"([^"]*)"') WHERE strpos(meta, '"dura.notice_of"') > 0;

CREATE INDEX tasks_notices ON tasks (notice_of) WHERE notice_of IS NOT NULL;


-- Held and reserved slots get a table, and an unfinished emit is a chore, which may safely begin again.
-- A slot with damaged JSON has held no key, and is dropped.
CREATE TABLE dura_slots (
    kind        text COLLATE "C" NOT NULL,
    holder      text COLLATE "C" NOT NULL,
    limit_key   text COLLATE "C" NOT NULL,
    task_id     text COLLATE "C" NOT NULL DEFAULT '',
    worker      text COLLATE "C" NOT NULL DEFAULT '',
    token       bigint NOT NULL DEFAULT 0,
    renewed_at  text COLLATE "C" NOT NULL,
    has_skipped bigint NOT NULL DEFAULT 0,
    rowid       bigint GENERATED BY DEFAULT AS IDENTITY UNIQUE,
    PRIMARY KEY (kind, holder)
);
SELECT share_new_table('dura_slots');

DO $$ BEGIN
    IF EXISTS (SELECT FROM state WHERE namespace = 'dura.slots') THEN
        INSERT INTO dura_slots (kind, holder, limit_key, task_id, worker, token, renewed_at, has_skipped)
        SELECT CASE WHEN sqlite_json_extract(value, '$.worker') = '' THEN 'reserved' WHEN key LIKE '% for ancestors' THEN 'ancestors' ELSE 'held' END,
               replace(key, ' for ancestors', ''), sqlite_json_extract(value, '$.limit_key'), sqlite_json_extract(value, '$.task_id'), sqlite_json_extract(value, '$.worker'),
               CAST(sqlite_json_extract(value, '$.token') AS bigint), updated_at, CASE sqlite_json_extract(value, '$.has_skipped') WHEN 'true' THEN 1 ELSE 0 END
        FROM state WHERE CASE WHEN namespace = 'dura.slots' THEN sqlite_json_type(value, '$.limit_key') = 'text'
            AND sqlite_json_type(value, '$.task_id') = 'text' AND sqlite_json_type(value, '$.worker') = 'text' AND sqlite_json_extract(value, '$.token') ~ '^[0-9]{1,18}$' END;
    END IF;
END $$;

INSERT INTO dura_chores (kind, subject) SELECT 'wake', key FROM state WHERE namespace = 'dura.wakes';
DELETE FROM state WHERE namespace IN ('dura.slots', 'dura.cancels', 'dura.wakes');

-- What a call was, its name said. The question whether to undo a task lists its steps in doubt.
ALTER TABLE checkpoints ADD COLUMN call text COLLATE "C";

DO $$ BEGIN
    IF NOT EXISTS (SELECT FROM tasks) THEN
        RETURN;
    END IF;

    UPDATE checkpoints SET call = CASE left(checkpoint_name, 4) WHEN 'emit' THEN 'emit' WHEN 'patc' THEN 'patch' ELSE 'send' END
    WHERE CASE WHEN kind = 'write' THEN starts_with(checkpoint_name, 'emit(') OR starts_with(checkpoint_name, 'patched(')
        ELSE left(checkpoint_name, 6) IN ('send ''', 'send "') END;

    UPDATE checkpoints SET call = 'event'
    WHERE COALESCE(kind, 'timeout') = 'timeout' AND microseconds IS NULL AND call IS NULL
    AND (strpos(checkpoint_name, left(task_id, 8)) > 0 OR strpos(checkpoint_name, right(task_id, 8)) > 0);

    UPDATE waits w SET question = left(question, -1) || ', "doubts": ' || COALESCE((
        SELECT json_agg(json_build_array(split_part(s.value, ' ', 1), substr(s.value, strpos(s.value, ' ') + 1)) ORDER BY s.key)::text
        FROM runs r, sqlite_json_each(value_at(r.failure_reason, '$.in_doubt')::text) s
        WHERE r.run_id = sqlite_json_extract(w.question, '$.failed_run')), '[]') || '}'
    WHERE step_name = 'dura.undo' AND right(question, 1) = '}' AND sqlite_json_type(question, '$.failed_run') = 'text';
END $$;

-- A wait says what it waits for. That was parsed from the name of its event: PREFIX, PREFIX:SUBJECT or PREFIX:TASK_ID/SUBJECT.
ALTER TABLE waits ADD COLUMN kind text COLLATE "C" NOT NULL DEFAULT 'event';
ALTER TABLE waits ADD COLUMN subject text COLLATE "C" NOT NULL DEFAULT '';
ALTER TABLE waits ADD COLUMN answer_form text COLLATE "C";

WITH prefixes (prefix, kind) AS (
    VALUES ('dura.sleep', 'sleep'), ('dura.poll', 'poll'), ('dura.awaited', 'awaited'), ('dura.answer:', 'answer'), ('dura.ended:', 'task'),
           ('dura.children:', 'children'), ('dura.limit:', 'limit'), ('dura.rate:', 'rate'), ('dura.message:', 'message')
)
UPDATE waits SET kind = CASE WHEN step_name = 'dura.family' AND p.kind = 'task' THEN 'family' ELSE p.kind END, subject = CASE
    WHEN p.kind IN ('children', 'message') THEN substr(event_name, strpos(event_name, '/') + 1)
    WHEN p.kind IN ('task', 'limit', 'rate') THEN substr(event_name, length(p.prefix) + 1) ELSE '' END
FROM prefixes p WHERE event_name >= 'dura.' AND event_name < 'dura/' AND p.prefix IN (event_name, left(event_name, strpos(event_name, ':')));

UPDATE waits SET answer_form = payload_form, payload_form = NULL WHERE kind = 'answer' AND payload_form IS NOT NULL;

-- A task that has sent a message was named in sent_by, as `task ID`.
ALTER TABLE dura_messages ADD COLUMN sender_id text COLLATE "C";
UPDATE dura_messages SET sender_id = substr(sent_by, 6), sent_by = NULL
WHERE sent_by ~ '^task [0-9a-f-]{32,36}$';

-- The steps that a replaced task had finished move from tasks.earlier_calls to rows.
ALTER TABLE dura_calls ADD COLUMN finished_in text COLLATE "C", ADD COLUMN finished_at text COLLATE "C";

DO $$ BEGIN
    IF NOT EXISTS (SELECT FROM tasks) THEN
        RETURN;
    END IF;

    INSERT INTO dura_calls (task_id, step_name, tried, finished_in, finished_at)
    SELECT DISTINCT ON (t.task_id, s.key) t.task_id, s.key, 0, s.value ->> 0, COALESCE(s.value ->> 1, t.enqueue_at)
    FROM tasks t, json_each(CASE WHEN sqlite_json_type(t.earlier_calls) = 'object' THEN value_at(t.earlier_calls, '$') END) s
    WHERE t.state != 'completed' AND t.earlier_calls IS NOT NULL AND json_typeof(s.value) = 'array' AND octet_length(s.key) <= 2000
    ON CONFLICT (task_id, step_name) DO UPDATE SET finished_in = excluded.finished_in, finished_at = excluded.finished_at;

    UPDATE tasks SET earlier_calls = NULL WHERE task_id IN (SELECT task_id FROM dura_calls WHERE finished_in IS NOT NULL);
END $$;
