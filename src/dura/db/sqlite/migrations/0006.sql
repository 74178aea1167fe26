-- Version 6: how many attempts have failed and how many tasks are failed, which failure_counts.py keeps.

CREATE TABLE failure_counts (                          -- empty in a file that was upgraded from 1.3.0
    period    TEXT NOT NULL,                           -- the five minutes that begin at 2026-01-01T09:05; empty: all time
    error     TEXT NOT NULL,                           -- its type; empty: it has none
    task_name TEXT NOT NULL,
    tasks     INTEGER NOT NULL,                        -- tasks that are failed now and whose last attempt is counted here
    attempts  INTEGER NOT NULL,
    first_at  TEXT NOT NULL,                           -- when the first of these attempts failed
    last_at   TEXT NOT NULL,
    last_run  TEXT NOT NULL,                           -- the one that failed last
    message   TEXT,                                    -- the beginning of their message; NULL: not all have the same

    PRIMARY KEY (period, error, task_name)
) STRICT;

-- Which rows count nothing any more?
CREATE INDEX failure_counts_unused ON failure_counts (attempts) WHERE attempts = 0;
