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
