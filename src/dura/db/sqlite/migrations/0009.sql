-- Version 9: what the monitor needs to tell why a task is not moving.

CREATE TABLE dura_pools (                         -- the workers of one process; an application may have a table `pools`
    pool_id     TEXT PRIMARY KEY,
    host        TEXT NOT NULL,
    pid         INTEGER NOT NULL,
    version     TEXT NOT NULL,                    -- of dura
    lock_number TEXT,                             -- the lock that it holds while it lives; NULL: it renews seen_at instead
    file        TEXT,                             -- the name of the file that it serves, quoted; NULL on a server
    workers     TEXT NOT NULL,                    -- JSON list of their ids
    concurrency INTEGER,                          -- how many async tasks it runs at once; NULL: none
    queues      TEXT,                             -- JSON list; NULL: all
    tasks       TEXT NOT NULL,                    -- JSON by name: whether it is async
    schedules   TEXT NOT NULL,                    -- JSON list of names
    started_at  TEXT NOT NULL,
    seen_at     TEXT NOT NULL,
    stopped_at  TEXT,
    missed_at   TEXT,                             -- when a new pool found it dead; the row goes some time later
    blocked     TEXT,                             -- JSON: since when, and by what, its event loop is blocked
    definitions TEXT NOT NULL                     -- JSON by name: what is needed to spawn it; last, since it is large
) STRICT;

ALTER TABLE runs ADD COLUMN activity TEXT;        -- JSON: the steps in progress of the claim that it names, with their stacks
ALTER TABLE runs ADD COLUMN stack_wanted_at TEXT; -- when an operator last asked where it is

ALTER TABLE checkpoints ADD COLUMN microseconds INTEGER;  -- how long the step's last attempt took; NULL: not measured

ALTER TABLE step_attempts ADD COLUMN allowed INTEGER;  -- how many attempts the step has

ALTER TABLE tasks ADD COLUMN acknowledged_run TEXT;    -- the run whose failure an operator has acknowledged or requeued as another task
