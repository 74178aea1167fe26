-- Workers of dura 1.3.0 and 2.0.0 may still store outcomes for runs that they hold. All are plain values, except for timeouts.
CREATE TRIGGER checkpoints_kind_given AFTER INSERT ON checkpoints WHEN NEW.state IS NULL AND NEW.kind IS NULL
BEGIN
    UPDATE checkpoints SET kind = 'timeout' WHERE rowid = NEW.rowid;
END;
