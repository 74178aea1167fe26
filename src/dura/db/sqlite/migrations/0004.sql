-- Version 4: what a run says while it works.

ALTER TABLE runs ADD COLUMN progress TEXT;        -- JSON: {"done", "total", "note", "at"}
ALTER TABLE runs ADD COLUMN log TEXT;             -- the last lines that its function logged
