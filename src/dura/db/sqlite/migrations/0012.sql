-- Version 12: the history of each task name, and the failed calls of steps.

CREATE TABLE dura_series (                        -- a minute or an hour of the tasks of one name; none while they do nothing
    task_name       TEXT NOT NULL,
    began_at        TEXT NOT NULL,
    ended_at        TEXT NOT NULL,
    arrived         INTEGER NOT NULL,             -- spawned or requeued
    most_arrived    INTEGER NOT NULL,             -- in one minute
    completed       INTEGER NOT NULL,
    failed          INTEGER NOT NULL,             -- tasks
    failed_attempts INTEGER NOT NULL,
    cancelled       INTEGER NOT NULL,
    owed            INTEGER NOT NULL,             -- work that waits for dura or its workers, at the end; of an hour, the most
    running         INTEGER NOT NULL,             -- likewise
    waited_seconds  INTEGER NOT NULL,             -- the longest that owed work had waited; likewise
    failing_seconds INTEGER NOT NULL,             -- the longest that a task had done nothing but fail; likewise
    life_seconds    INTEGER NOT NULL,             -- the longest time from a spawn to its completion
    ran             TEXT NOT NULL,                -- JSON: a histogram of how long the completed tasks ran
    took            TEXT NOT NULL,                -- the same, with their waits for workers and for retries

    PRIMARY KEY (task_name, ended_at)
) STRICT;

CREATE TABLE dura_failed_calls (                  -- a call of a step's function that has raised an exception or overrun its timeout
    task_id   TEXT NOT NULL,
    position  INTEGER NOT NULL,                   -- orders the calls of a task
    run_id    TEXT NOT NULL,
    step_name TEXT NOT NULL,                      -- as in step_attempts
    number    INTEGER NOT NULL,                   -- which attempt of the step it was, from 1
    began_at  TEXT NOT NULL,
    ended_at  TEXT NOT NULL,
    error     TEXT NOT NULL,                      -- JSON: type, message and traceback

    PRIMARY KEY (task_id, position)
) STRICT;

-- A write that is repeated after a lost connection must not record its call twice.
CREATE UNIQUE INDEX dura_failed_calls_step ON dura_failed_calls (task_id, step_name, run_id, number, ended_at);
