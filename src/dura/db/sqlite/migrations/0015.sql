-- Version 15: waits that are gathered. On a server, a claim can also be restricted to some names of tasks.

ALTER TABLE waits ADD COLUMN gathered INTEGER;  -- 1: its task's completion wakes the run only if it is the last such wait

ALTER TABLE runs ADD COLUMN deaths TEXT;           -- JSON: how often it has lost its process in a row, and is blamed for that
ALTER TABLE runs ADD COLUMN shared_claim INTEGER;  -- the token of a claim whose dead process held other runs too

ALTER TABLE tasks ADD COLUMN limit_only_running INTEGER;  -- 1: it gives up its place under its limit whenever it is parked

-- Which tasks have missed their deadlines?
CREATE INDEX tasks_deadline ON tasks (deadline_at) WHERE deadline_at IS NOT NULL AND terminal_at IS NULL AND ending IS NULL;

ALTER TABLE tasks ADD COLUMN spared INTEGER;  -- 1: a cleanup has passed it, and finds it by its name from then on

-- Which tasks of this name have outlived their retention? The expression keeps a server from choosing `tasks_terminal`.
CREATE INDEX tasks_spared ON tasks (task_name, (state || ''), terminal_at) WHERE spared = 1;

ALTER TABLE waits ADD COLUMN priority INTEGER;  -- of a turn under a rate: that of its run; NULL once the turn is known to have come
UPDATE waits SET priority = (SELECT r.priority FROM runs r WHERE r.run_id = waits.run_id) WHERE rate IS NOT NULL;

-- Whose turn is next under this rate, and which turns fall into this time?
CREATE INDEX waits_line ON waits (event_name, priority DESC) WHERE priority IS NOT NULL;
CREATE INDEX waits_turns ON waits (event_name, timeout_at) WHERE rate IS NOT NULL;

ALTER TABLE dura_schedules ADD COLUMN stuck_on TEXT;  -- the task because of which it has skipped due times for unusually long

-- Which schedules of this task are stuck?
CREATE INDEX dura_schedules_stuck ON dura_schedules (task_name) WHERE stuck_on IS NOT NULL;
ALTER TABLE step_attempts ADD COLUMN abandoned_until TEXT;  -- if a supervised process executes the call: when that has ended at the latest
