-- Version 16. The migration of the same number in sqlite/migrations has the comments.

ALTER TABLE tasks ADD COLUMN cancellation text COLLATE "C";
ALTER TABLE tasks ADD COLUMN keeps_children bigint;

ALTER TABLE tasks ADD COLUMN earlier_calls text COLLATE "C";

ALTER TABLE waits ADD COLUMN payload_form text COLLATE "C";

ALTER TABLE runs ADD COLUMN unfit_payload text COLLATE "C";

ALTER TABLE tasks ADD COLUMN kept_times text COLLATE "C";
ALTER TABLE checkpoints ADD COLUMN slept_since text COLLATE "C";
ALTER TABLE checkpoints ADD COLUMN slept_until text COLLATE "C";

ALTER TABLE tasks ADD COLUMN spawned_by_undo bigint;
