-- Version 15: waits that are gathered. On a server, a claim can also be restricted to some names of tasks.

ALTER TABLE waits ADD COLUMN gathered INTEGER;  -- 1: its task's completion wakes the run only if it is the last such wait
