-- Version 17: facts that keep a replay from doing harm in silence.

-- JSON, for a call that later attempts must not take for their own: a spawn or a send on the failure path, or a write to make again.
ALTER TABLE checkpoints ADD COLUMN failure_path TEXT;

-- In a rolling deploy, older pools leave a task to those whose code has stored its patch as true.
ALTER TABLE checkpoints ADD COLUMN patched_by TEXT;
ALTER TABLE dura_pools ADD COLUMN fingerprints TEXT;
ALTER TABLE dura_pools ADD COLUMN draining_at TEXT;
