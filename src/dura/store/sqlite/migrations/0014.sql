-- Version 14: steps that run at most once, and results that an operator has given.

ALTER TABLE step_attempts ADD COLUMN begun_at TEXT;     -- when the call of a step with once=True began
ALTER TABLE step_attempts ADD COLUMN result_form TEXT;  -- JSON: the form of the step's result; NULL: unknown

ALTER TABLE checkpoints ADD COLUMN given_by TEXT;       -- the operator who has given this result by hand
