-- Version 14. The migration of the same number in sqlite/migrations has the comments.

ALTER TABLE step_attempts ADD COLUMN begun_at text COLLATE "C";
ALTER TABLE step_attempts ADD COLUMN result_form text COLLATE "C";

ALTER TABLE checkpoints ADD COLUMN given_by text COLLATE "C";
