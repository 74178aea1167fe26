-- Version 15. The migration of the same number in sqlite/migrations has the comments.

DROP FUNCTION IF EXISTS take_turns(text, boolean, text[], text[], bigint[], text[], text[], bigint, float8, bigint, text[]);

ALTER TABLE waits ADD COLUMN gathered bigint;

ALTER TABLE runs ADD COLUMN deaths text COLLATE "C";
ALTER TABLE runs ADD COLUMN shared_claim bigint;

ALTER TABLE tasks ADD COLUMN limit_only_running bigint;

CREATE INDEX tasks_deadline ON tasks (deadline_at) WHERE deadline_at IS NOT NULL AND terminal_at IS NULL AND ending IS NULL;

ALTER TABLE tasks ADD COLUMN spared bigint;
CREATE INDEX tasks_spared ON tasks (task_name, (state || ''), terminal_at, rowid) WHERE spared = 1;

ALTER TABLE waits ADD COLUMN priority bigint;
UPDATE waits SET priority = (SELECT r.priority FROM runs r WHERE r.run_id = waits.run_id) WHERE rate IS NOT NULL;

CREATE INDEX waits_line ON waits (event_name, priority DESC, rowid) WHERE priority IS NOT NULL;
CREATE INDEX waits_turns ON waits (event_name, timeout_at) WHERE rate IS NOT NULL;

ALTER TABLE dura_schedules ADD COLUMN stuck_on text COLLATE "C";

CREATE INDEX dura_schedules_stuck ON dura_schedules (task_name) WHERE stuck_on IS NOT NULL;
ALTER TABLE step_attempts ADD COLUMN abandoned_until text COLLATE "C";
