-- Version 11: messages into a task, and streams out of it.

CREATE TABLE dura_messages (
    task_id    TEXT NOT NULL,
    number     INTEGER NOT NULL,                  -- from 1, in the order of sending
    topic      TEXT NOT NULL,
    key        TEXT,                              -- a later message with this key is dropped
    sent_at    TEXT NOT NULL,
    sent_by    TEXT,                              -- a person, or `task ID`
    read_at    TEXT,                              -- when a receive has taken it; NULL: unread
    step_name  TEXT,                              -- that receive, as long as it has the message as its outcome
    timeout_at TEXT,                              -- the deadline of that receive, which goes on if the message is refused
    refusal    TEXT,                              -- why it does not fit the type of the receive
    value      TEXT NOT NULL,                     -- JSON

    PRIMARY KEY (task_id, number)
) STRICT;

-- Which message is next?
CREATE INDEX dura_messages_unread ON dura_messages (task_id, topic, number) WHERE read_at IS NULL;

CREATE UNIQUE INDEX dura_messages_key ON dura_messages (task_id, key) WHERE key IS NOT NULL;

-- Which message has this step received?
CREATE INDEX dura_messages_step ON dura_messages (task_id, step_name) WHERE step_name IS NOT NULL;

CREATE TABLE dura_items (                         -- what tasks have published
    task_id      TEXT NOT NULL,
    number       INTEGER NOT NULL,                -- from 1, over all streams of the task; withdrawn items leave gaps
    stream       TEXT NOT NULL,
    restarts     INTEGER NOT NULL,                -- of the task at that time
    step_name    TEXT NOT NULL,                   -- empty: the code between the steps
    ordinal      INTEGER,                         -- between the steps: which call of publish it was, by which a replay skips it
    since        INTEGER,                         -- for a reset: the first item of its step that was withdrawn
    published_at TEXT NOT NULL,
    value        TEXT,                            -- JSON; NULL for a reset

    PRIMARY KEY (task_id, number)
) STRICT;

-- What has this step published?
CREATE INDEX dura_items_step ON dura_items (task_id, restarts, step_name, number) WHERE since IS NULL;

ALTER TABLE tasks ADD COLUMN has_items INTEGER;   -- 1 once it has published something
