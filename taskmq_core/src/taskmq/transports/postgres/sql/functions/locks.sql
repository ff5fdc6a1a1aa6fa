-- The locking rules of the store, and the functions that take its locks.
--
-- The store shares its database with an application, whose transactions can submit jobs
-- (`connection=`) and then stay open for any time. They are called "a caller's transaction". All
-- other transactions are the store's own, and are one short statement.
--
-- 1. The store lock is an advisory lock. It is shared for plain work, which needs only row locks. It
--    is exclusive for work that reads or changes many jobs in no fixed order: limits, fair turns,
--    capacities, failures with dependents, and administration. A transaction that needs it exclusive
--    while others share it restarts (TQ000).
-- 2. A caller's transaction never takes the store lock. Besides its new rows, it locks only:
--      - the rows of its idempotency and unique keys;
--      - a job that it is merged into, and succeeded jobs that it depends on (FOR KEY SHARE). Such a
--        job can be changed, but not reserved or deleted;
--      - a job that its merged call changes, if no limit is holding or admitting that job;
--      - the ready jobs that it drops from a full queue, which are never of a fail-fast workflow.
--    It leaves every other change to the store (deferred.sql), and never locks a running job.
-- 3. Nothing waits for a caller's transaction while it holds the store lock. Keys are locked before
--    the store lock. Workers and maintenance skip locked jobs, and look again soon. A call that
--    names a job locks it with `lock_jobs`, which gives up at once; the client retries.
-- 4. Rows are locked in a fixed order: keys by name, then jobs by `seq`, then reservation batches.
-- 5. A change of a job that is not running takes FOR NO KEY UPDATE, which rule 2 does not block. Only
--    reserving, expiring and deleting take FOR UPDATE.
--
-- wakeups.sql has further advisory locks, which only pass on information.

-- Whether exchanges must run one at a time, because an unfinished job has limits or a fair turn. An
-- old snapshot makes the search slow. The session then assumes so for a second, which is always safe.
CREATE OR REPLACE FUNCTION taskmq.is_strict() RETURNS boolean LANGUAGE plpgsql AS $$
DECLARE
    v_setting CONSTANT text := 'taskmq_scan_hints.strict_' || 'taskmq';
    v_clock CONSTANT double precision := date_part('epoch', clock_timestamp());
    v_reads CONSTANT bigint := pg_stat_get_xact_tuples_returned('taskmq.jobs_in_order'::regclass);
    v_found boolean;
BEGIN
    IF v_clock < nullif(current_setting(v_setting, true), '')::double precision THEN
        RETURN true;
    END IF;
    PERFORM 1 FROM taskmq.jobs
    WHERE (limits IS NOT NULL OR rank > 0) AND phase IN ({HELD}, {WAITING}, {READY}, {DELAYED}, {RUNNING})
    ORDER BY seq DESC LIMIT 1;
    v_found := FOUND;
    IF pg_stat_get_xact_tuples_returned('taskmq.jobs_in_order'::regclass) - v_reads > {SLOW_SCAN} THEN
        PERFORM set_config(v_setting, (v_clock + 1)::text, false);
        RETURN true;
    END IF;
    RETURN v_found;
END $$;

-- Take the store lock: exclusive if `p_alone` or if jobs need it, otherwise shared. Returns whether it
-- is exclusive. If the need only shows once the shared lock is held, raise TQ000, on which the client
-- restarts the transaction with the exclusive lock.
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

-- Make the store lock exclusive; restart the transaction (TQ000) if another one holds it.
CREATE OR REPLACE FUNCTION taskmq.require_exclusive_lock() RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    IF NOT pg_try_advisory_xact_lock(hashtext('taskmq'), {STORE_LOCK}) THEN
        RAISE EXCEPTION 'taskmq: retry with the exclusive lock' USING ERRCODE = 'TQ000';
    END IF;
END $$;

-- Take the exclusive lock, in a transaction that may have the shared one already.
CREATE OR REPLACE FUNCTION taskmq.lock_exclusively(p_has_lock boolean) RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    IF p_has_lock THEN
        PERFORM taskmq.require_exclusive_lock();
    ELSE
        PERFORM taskmq.lock_store(true);
    END IF;
END $$;

-- Lock jobs that a caller's transaction may hold. It waits about as long as the store's own
-- transactions take, and then raises lock_not_available.
CREATE OR REPLACE FUNCTION taskmq.lock_jobs(p_ids text[], p_mode text) RETURNS void LANGUAGE plpgsql
SET lock_timeout = '{BRIEF_WAIT}' AS $$
BEGIN
    IF coalesce(cardinality(p_ids), 0) = 0 THEN
        RETURN;
    END IF;
    CASE p_mode
        WHEN 'UPDATE' THEN
            PERFORM 1 FROM taskmq.jobs WHERE id = ANY (p_ids) ORDER BY seq + 0 FOR UPDATE;
        WHEN 'NO KEY UPDATE' THEN
            PERFORM 1 FROM taskmq.jobs WHERE id = ANY (p_ids) ORDER BY seq + 0 FOR NO KEY UPDATE;
        WHEN 'SHARE' THEN
            PERFORM 1 FROM taskmq.jobs WHERE id = ANY (p_ids) ORDER BY seq + 0 FOR SHARE;
        WHEN 'KEY SHARE' THEN
            PERFORM 1 FROM taskmq.jobs WHERE id = ANY (p_ids) ORDER BY seq + 0 FOR KEY SHARE;
    END CASE;
END $$;

-- Set `lock_timeout` for this transaction, unless `p_timeout` is NULL. Returns the previous value, which
-- the calling function restores.
CREATE OR REPLACE FUNCTION taskmq.swap_lock_timeout(p_timeout text) RETURNS text LANGUAGE plpgsql AS $$
DECLARE
    v_previous CONSTANT text := current_setting('lock_timeout');
BEGIN
    IF p_timeout IS NULL THEN
        RETURN NULL;
    END IF;
    PERFORM set_config('lock_timeout', p_timeout, true);
    RETURN v_previous;
END $$;
