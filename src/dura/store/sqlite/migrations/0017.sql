-- Version 17: facts that keep a replay from doing harm in silence.

-- For a spawn or a send that was made while the exception that ended its attempt was being handled.
ALTER TABLE checkpoints ADD COLUMN failure_path TEXT;
