-- Version 17. The migration of the same number in sqlite/migrations has the comments.

ALTER TABLE checkpoints ADD COLUMN failure_path text COLLATE "C";
