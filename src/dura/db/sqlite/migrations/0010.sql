-- Version 10: metadata, debouncing, rate limits, and schedules that are added at run time.

ALTER TABLE tasks ADD COLUMN meta TEXT;                -- JSON object of texts, which its children inherit; NULL: none

ALTER TABLE tasks ADD COLUMN debounce_key TEXT;        -- later spawns with this key replace its params, until it is first claimed
ALTER TABLE tasks ADD COLUMN debounce_until TEXT;      -- the latest time to which they can move its start
ALTER TABLE tasks ADD COLUMN debounce_spawns INTEGER;  -- how many spawns it stands for

-- Which task can take in a spawn with this key?
CREATE INDEX tasks_debounced ON tasks (debounce_key) WHERE debounce_key IS NOT NULL;

ALTER TABLE checkpoints ADD COLUMN params TEXT;        -- JSON: what a spawn has passed to a debounced task

ALTER TABLE waits ADD COLUMN rate TEXT;                -- JSON: the rate limit that it waits for, and the cost of its call

CREATE TABLE dura_rate_slots (                         -- the recent calls under each rate limit
    rate_key TEXT NOT NULL,
    position INTEGER NOT NULL,                         -- the sum of the costs before it
    cost     INTEGER NOT NULL,
    free_at  TEXT NOT NULL,                            -- when it counts no longer

    PRIMARY KEY (rate_key, position)
) STRICT;

-- Which of them can cleanup remove?
CREATE INDEX dura_rate_slots_free ON dura_rate_slots (free_at);

CREATE TABLE dura_schedules (                          -- those that are added at run time; those of the code are in `state`
    name      TEXT PRIMARY KEY,
    task_name TEXT NOT NULL,                           -- the pools that have this task serve it
    due_at    TEXT,                                    -- NULL while it is paused
    value     TEXT NOT NULL                            -- JSON, as in the namespace dura.schedules
) STRICT;

-- Which schedules of this task are due?
CREATE INDEX dura_schedules_due ON dura_schedules (task_name, due_at);
