-- Keeps programs of dura 2.0.0 from changing the state of tasks, since they know nothing of failure counts, children or undo steps.
-- Not for files whose counters are kept by triggers.
--
-- Each such change updates a counter, which makes the trigger violate a CHECK. Later versions write UPDATE OR IGNORE, and SQLite
-- applies that to the statements of a trigger too. So the table stays empty, and only the old statement fails.

CREATE TABLE dura_fence (
    unused INTEGER CONSTRAINT "this dura store was upgraded: stop this program, and start it again with the new dura" CHECK (0)
) STRICT;

CREATE TRIGGER counters_fence BEFORE UPDATE OF value ON state WHEN OLD.namespace = 'dura.counts'
BEGIN
    INSERT INTO dura_fence VALUES (NULL);
END;
