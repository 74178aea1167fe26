-- Version 14: steps that run at most once, results that an operator has given, and messages that are offered again.

ALTER TABLE step_attempts ADD COLUMN begun_at TEXT;     -- when the call of a step with once=True began
ALTER TABLE step_attempts ADD COLUMN result_form TEXT;  -- JSON: the form of the step's result; NULL: unknown

ALTER TABLE checkpoints ADD COLUMN given_by TEXT;       -- the operator who has given this result by hand

ALTER TABLE dura_failed_calls ADD COLUMN rewound INTEGER;  -- 1 once a requeue has put the task back to an earlier step

ALTER TABLE tasks ADD COLUMN has_refusals INTEGER;      -- 1 once it has set a message aside

-- Messages that earlier versions have set aside are not offered.
ALTER TABLE dura_messages ADD COLUMN refused_by TEXT;     -- JSON: the receive that has set it aside
ALTER TABLE dura_messages ADD COLUMN offered_until TEXT;  -- until when other code may still take it
ALTER TABLE dura_messages ADD COLUMN wake_at TEXT;        -- when its task is woken next for that; NULL: when a pool starts
ALTER TABLE dura_messages ADD COLUMN wakes INTEGER NOT NULL DEFAULT 0;  -- how often it was, since the refusal or a pool's start

-- Which messages are on offer to this task, and to any?
CREATE INDEX dura_messages_refused ON dura_messages (task_id, offered_until, number) WHERE refused_by IS NOT NULL;
CREATE INDEX dura_messages_offered ON dura_messages (offered_until, task_id, number) WHERE offered_until IS NOT NULL;

-- Which task has to be woken for one?
CREATE INDEX dura_messages_wake ON dura_messages (wake_at) WHERE wake_at IS NOT NULL;
