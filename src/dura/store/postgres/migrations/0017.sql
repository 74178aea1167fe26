-- Version 17. The migration of the same number in sqlite/migrations has the comments.

ALTER TABLE checkpoints ADD COLUMN failure_path text COLLATE "C";
ALTER TABLE checkpoints ADD COLUMN patched_by text COLLATE "C";
ALTER TABLE dura_pools ADD COLUMN fingerprints text COLLATE "C";
ALTER TABLE dura_pools ADD COLUMN draining_at text COLLATE "C";
