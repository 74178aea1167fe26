-- Version 13: spawns whose arguments were not used. Outcomes may also have the kind `write`, which older workers do not know.

ALTER TABLE checkpoints ADD COLUMN unused_params TEXT;  -- JSON: what a later call has passed that got this spawn's task
ALTER TABLE checkpoints ADD COLUMN unused_at TEXT;      -- when that call was made

-- Which calls have got a task with other arguments lately?
CREATE INDEX checkpoints_unused ON checkpoints (unused_at) WHERE unused_at IS NOT NULL;
