-- The indexes of migrations/0002.sql, except tasks_key: in 1.3.0 the column itself is UNIQUE.
CREATE INDEX IF NOT EXISTS runs_running ON runs (claim_expires_at) WHERE state = 'running';
CREATE INDEX IF NOT EXISTS runs_sleeping ON runs (available_at) WHERE state = 'sleeping';
CREATE INDEX IF NOT EXISTS runs_pending ON runs (queue, priority DESC, available_at) WHERE state = 'pending';
CREATE INDEX IF NOT EXISTS runs_failed ON runs (failed_at) WHERE state = 'failed';
CREATE INDEX IF NOT EXISTS tasks_live ON tasks (task_name, enqueue_at) WHERE terminal_at IS NULL;
CREATE INDEX IF NOT EXISTS tasks_terminal ON tasks (state, terminal_at) WHERE terminal_at IS NOT NULL;
CREATE INDEX IF NOT EXISTS waits_event_name ON waits (event_name);
CREATE UNIQUE INDEX IF NOT EXISTS waits_step ON waits (task_id, step_name);
CREATE INDEX IF NOT EXISTS events_emitted ON events (emitted_at);
