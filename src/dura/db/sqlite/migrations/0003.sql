-- Version 3: what functions with a context need. Tasks that are spawned through the engine leave all of it empty.

ALTER TABLE tasks ADD COLUMN deadline_at TEXT;    -- when it fails, whatever it does; NULL: never
ALTER TABLE tasks ADD COLUMN undoes INTEGER NOT NULL DEFAULT 0 CHECK (undoes = 0 OR undoes = 1);
                                                  -- 1: once it has begun, its handler runs once more before it fails or is cancelled
ALTER TABLE tasks ADD COLUMN ending TEXT;         -- JSON: how it ends, or ended, after that last run; NULL: it has no such run

ALTER TABLE runs ADD COLUMN unfit TEXT;           -- why the latest worker could not run it with its version of the code
ALTER TABLE runs ADD COLUMN unreached TEXT;       -- JSON list of finished steps that the handler no longer asks for

ALTER TABLE waits ADD COLUMN question TEXT;       -- JSON: what a person is asked; NULL: the step waits for something else
ALTER TABLE waits ADD COLUMN asked_at TEXT;
