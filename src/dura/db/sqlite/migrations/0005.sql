-- Version 5: who lost a run.

ALTER TABLE runs ADD COLUMN lost TEXT;            -- JSON: {"at", "worker"}: when it was taken back last, and from whom

-- Which runs were taken back lately? The time comes first in the JSON, so they sort by it.
CREATE INDEX runs_lost ON runs (lost) WHERE lost IS NOT NULL;
