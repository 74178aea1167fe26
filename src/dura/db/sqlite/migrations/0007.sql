-- Version 7: tasks that belong to others, and limits. Tasks that are spawned through the engine leave all of it empty.

ALTER TABLE tasks ADD COLUMN parent_id TEXT;      -- the task that spawned it
ALTER TABLE tasks ADD COLUMN parent_step TEXT;    -- the step in which it did so; if that had spawned others before, with the attempt

ALTER TABLE tasks ADD COLUMN limit_key TEXT;      -- what it shares a limit with; NULL: it has none
ALTER TABLE tasks ADD COLUMN limit_count INTEGER CHECK (limit_count > 0);
                                                  -- how many tasks with this key may have begun and not ended
ALTER TABLE tasks ADD COLUMN has_place INTEGER CHECK (has_place = 1);
                                                  -- 1: it is one of those, or may begin; it counts until the task ends

ALTER TABLE waits ADD COLUMN gives_up_at TEXT;    -- when a step that asks again and again stops doing so

-- Which tasks has this one spawned, and do any of them live?
CREATE INDEX tasks_children ON tasks (parent_id, parent_step, terminal_at) WHERE parent_id IS NOT NULL;

-- How many tasks with this key have begun?
CREATE INDEX tasks_with_place ON tasks (limit_key) WHERE has_place = 1 AND terminal_at IS NULL;
