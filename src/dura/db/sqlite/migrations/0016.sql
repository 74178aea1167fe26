-- Version 16: why a task was cancelled, and which payload a wait expects.

-- The tasks that one call has cancelled share its id. Earlier versions did not record it.
ALTER TABLE tasks ADD COLUMN cancellation TEXT;
ALTER TABLE tasks ADD COLUMN keeps_children INTEGER;  -- 1: that call has let the task's children go on

ALTER TABLE tasks ADD COLUMN earlier_calls TEXT;  -- JSON: the steps that a task it replaces has finished, and that nothing has undone

ALTER TABLE waits ADD COLUMN payload_form TEXT;  -- JSON: the form of the payload that the step expects; NULL: unknown

-- JSON: the step whose event has brought a payload that the code refuses, if nothing has used that payload yet.
ALTER TABLE runs ADD COLUMN unfit_payload TEXT;

-- A requeue keeps the ends of a delay and of sleeps.
ALTER TABLE tasks ADD COLUMN kept_times TEXT;  -- JSON: those that the task had when it failed or was cancelled
ALTER TABLE checkpoints ADD COLUMN slept_since TEXT;  -- for a sleep that the function has cancelled: when it began
ALTER TABLE checkpoints ADD COLUMN slept_until TEXT;  -- and when it would have ended

ALTER TABLE tasks ADD COLUMN spawned_by_undo INTEGER;  -- 1: an undo step has spawned it, so its parent's cancellation spares it
