-- What the monitor needs (see monitor_reader.py). This file runs after every migration.

-- The next rows of a cursor, as a JSON list. Unlike FETCH, it keeps what it has found when the statement's time is over, and leaves
-- no error in the server's log.
CREATE OR REPLACE FUNCTION fetch_rows(source refcursor, most integer, OUT list text, OUT cut_short boolean) LANGUAGE plpgsql AS $$
DECLARE
    one record;
    fetched text[] := '{}';
BEGIN
    cut_short := false;
    BEGIN
        FOR number IN 1..most LOOP
            FETCH source INTO one;
            EXIT WHEN NOT FOUND;
            fetched[number] := row_to_json(one);
        END LOOP;
    EXCEPTION WHEN query_canceled THEN
        cut_short := true;
    END;
    list := '[' || array_to_string(fetched, ',') || ']';
END $$;

-- `lag` is how many seconds this replica is behind, or the slowest replica of this primary. A primary shows it only to members of
-- pg_read_all_stats; others see rows of NULLs.
CREATE OR REPLACE FUNCTION replication(OUT is_replica boolean, OUT replicas bigint, OUT lag float8) LANGUAGE plpgsql AS $$ BEGIN
    is_replica := pg_is_in_recovery();
    SELECT count(*), max(CASE WHEN is_replica THEN NULL WHEN replay_lsn >= pg_current_wal_flush_lsn() THEN 0
                              ELSE extract(epoch FROM replay_lag) END)
    INTO replicas, lag FROM pg_stat_replication WHERE state IS NULL OR replay_lsn IS NOT NULL;
    IF is_replica THEN
        lag := CASE WHEN pg_last_wal_replay_lsn() >= pg_last_wal_receive_lsn() AND EXISTS (SELECT FROM pg_stat_wal_receiver) THEN 0
                    ELSE max(extract(epoch FROM clock_timestamp() - pg_last_xact_replay_timestamp()), 0) END;
    END IF;
END $$;
