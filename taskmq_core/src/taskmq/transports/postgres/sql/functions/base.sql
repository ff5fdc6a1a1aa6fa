-- Advisory locks, notifications and small helpers.
--
-- Upper-case names in braces are constants from taskmq.transports._sql_constants, substituted when
-- the functions are installed.
--
-- The statistics of a queue are often wrong: it was empty at the last vacuum and has a million rows
-- now. To a planner that expects no rows, reading a whole index costs no more than one look-up. So the
-- entry functions turn off sequential scans, and statements leave the planner only the right index:
--   key = ANY (ARRAY[x])   a join that cannot be merged, so no full scan in key order is considered
--   OFFSET 0               a subquery that runs once per outer row, and is not turned into a join
--   phase + 0, id || ''    a filter or an order for which no index can be chosen
-- A statement is also skipped when its array of keys is empty or NULL: a plan for no keys may read a
-- whole partial index instead.
-- tests/engine/transports/postgres/test_stale_statistics.py counts the rows that are read.

-- The caller's time if given, otherwise the server's.
CREATE OR REPLACE FUNCTION taskmq.instant(p_now double precision)
RETURNS double precision LANGUAGE sql STABLE AS $$
    SELECT coalesce(p_now, extract(epoch FROM clock_timestamp())::double precision)
$$;

-- Whether exchanges must run one at a time, because an unfinished job has limits or a fair turn.
CREATE OR REPLACE FUNCTION taskmq.is_strict() RETURNS boolean LANGUAGE plpgsql AS $$
BEGIN
    RETURN EXISTS (
        SELECT 1 FROM taskmq.jobs
        WHERE (limits IS NOT NULL OR rank > 0) AND phase IN ({HELD}, {WAITING}, {READY}, {DELAYED}, {RUNNING}));
END $$;

-- Take the store's advisory lock: exclusive if `p_alone` or if jobs need it, otherwise shared.
-- Returns whether it is exclusive. If the need only shows once the shared lock is held, raise
-- TQ000, on which the client restarts the transaction with the exclusive lock.
CREATE OR REPLACE FUNCTION taskmq.lock_store(p_alone boolean) RETURNS boolean LANGUAGE plpgsql AS $$
BEGIN
    IF p_alone OR taskmq.is_strict() THEN
        PERFORM pg_advisory_xact_lock(hashtext('taskmq'), {STORE_LOCK});
        RETURN true;
    END IF;
    PERFORM pg_advisory_xact_lock_shared(hashtext('taskmq'), {STORE_LOCK});
    IF taskmq.is_strict() THEN
        RAISE EXCEPTION 'taskmq: retry with the exclusive lock' USING ERRCODE = 'TQ000';
    END IF;
    RETURN false;
END $$;

-- Take the exclusive advisory lock; restart the transaction (TQ000) if another one holds the lock.
-- Needed by steps that lock jobs in no fixed order, such as updates of indirect dependents.
CREATE OR REPLACE FUNCTION taskmq.require_exclusive_lock() RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    IF NOT pg_try_advisory_xact_lock(hashtext('taskmq'), {STORE_LOCK}) THEN
        RAISE EXCEPTION 'taskmq: retry with the exclusive lock' USING ERRCODE = 'TQ000';
    END IF;
END $$;

-- Send one NOTIFY for the changed queues and one for the ended jobs. Listeners hold an advisory
-- lock for each channel, so a channel whose lock is free is skipped. If the names exceed the
-- payload limit, the payload is empty, which means "all". `p_kind` is 'r' if jobs were only
-- reserved, otherwise 'w'.
CREATE OR REPLACE FUNCTION taskmq.announce(p_kind text, p_queues text[], p_ended text[])
RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    v_text text;
BEGIN
    IF cardinality(p_queues) > 0 AND NOT pg_try_advisory_xact_lock(hashtext('taskmq'), {QUEUE_LISTENERS_LOCK}) THEN
        SELECT p_kind || json_agg(DISTINCT name)::text INTO v_text FROM unnest(p_queues) AS name;
        PERFORM pg_notify('taskmq' || '.queues', CASE WHEN octet_length(v_text) < {MAX_NOTIFY_BYTES} THEN v_text ELSE '' END);
    END IF;
    IF cardinality(p_ended) > 0 AND NOT pg_try_advisory_xact_lock(hashtext('taskmq'), {JOB_LISTENERS_LOCK}) THEN
        v_text := array_to_json(p_ended)::text;
        PERFORM pg_notify('taskmq' || '.jobs', CASE WHEN octet_length(v_text) < {MAX_NOTIFY_BYTES} THEN v_text ELSE '' END);
    END IF;
END $$;

-- Extract one byte string from a concatenation.
CREATE OR REPLACE FUNCTION taskmq.slice(p_blob bytea, p_end integer, p_length integer)
RETURNS bytea LANGUAGE sql IMMUTABLE AS $$
    SELECT substring(p_blob FROM p_end - p_length + 1 FOR p_length)
$$;
