-- Version 16: why a task was cancelled, and which payload a wait expects.

-- The tasks that one call has cancelled share its id. Earlier versions did not record it.
ALTER TABLE tasks ADD COLUMN cancellation TEXT;
ALTER TABLE tasks ADD COLUMN keeps_children INTEGER;  -- 1: that call has let the task's children go on

ALTER TABLE waits ADD COLUMN payload_form TEXT;  -- JSON: the form of the payload that the step expects; NULL: unknown

-- JSON: the step whose event has brought a payload that the code refuses, if nothing has used that payload yet.
ALTER TABLE runs ADD COLUMN unfit_payload TEXT;
