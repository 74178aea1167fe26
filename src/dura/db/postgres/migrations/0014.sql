-- Version 14. The migration of the same number in sqlite/migrations has the comments.

ALTER TABLE step_attempts ADD COLUMN begun_at text COLLATE "C";
ALTER TABLE step_attempts ADD COLUMN result_form text COLLATE "C";

ALTER TABLE checkpoints ADD COLUMN given_by text COLLATE "C";

ALTER TABLE dura_failed_calls ADD COLUMN rewound bigint;

ALTER TABLE tasks ADD COLUMN has_refusals bigint;

ALTER TABLE dura_messages ADD COLUMN refused_by text COLLATE "C";
ALTER TABLE dura_messages ADD COLUMN offered_until text COLLATE "C";
ALTER TABLE dura_messages ADD COLUMN wake_at text COLLATE "C";
ALTER TABLE dura_messages ADD COLUMN wakes bigint NOT NULL DEFAULT 0;

CREATE INDEX dura_messages_refused ON dura_messages (task_id, offered_until, number) WHERE refused_by IS NOT NULL;
CREATE INDEX dura_messages_offered ON dura_messages (offered_until, task_id, number) WHERE offered_until IS NOT NULL;
CREATE INDEX dura_messages_wake ON dura_messages (wake_at) WHERE wake_at IS NOT NULL;
