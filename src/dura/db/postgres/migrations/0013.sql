-- Version 13. The migration of the same number in sqlite/migrations has the comments.

ALTER TABLE checkpoints ADD COLUMN unused_params text COLLATE "C";
ALTER TABLE checkpoints ADD COLUMN unused_at text COLLATE "C";

CREATE INDEX checkpoints_unused ON checkpoints (unused_at) WHERE unused_at IS NOT NULL;
