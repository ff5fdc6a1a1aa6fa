-- Take keys in a transaction that must not fail because another one has them. If that is not possible,
-- the functions return NULL, and the jobs' keys are looked at after the commit (deferred.sql).
--
-- A lock error can only be caught in a subtransaction. Each one that writes gets a transaction id, and while
-- a transaction has more than 64, the snapshots of all sessions overflow and visibility checks slow down.
-- So a caller's transaction uses subtransactions only for its first calls. Later calls check beforehand
-- that nothing is in their way.

-- Count a subtransaction of a caller's transaction, or return false if it has had its share.
CREATE OR REPLACE FUNCTION taskmq.may_use_subtransaction() RETURNS boolean LANGUAGE plpgsql AS $$
DECLARE
    v_setting CONSTANT text := 'taskmq_submits.subtransactions';
    v_used CONSTANT integer := coalesce(nullif(current_setting(v_setting, true), '')::integer, 0);
BEGIN
    IF v_used >= {MAX_SUBTRANSACTIONS} THEN
        RETURN false;
    END IF;
    PERFORM set_config(v_setting, (v_used + 1)::text, true);
    RETURN true;
END $$;

-- Whether each statement sees the latest commits, so that locking a row is no serialization failure.
CREATE OR REPLACE FUNCTION taskmq.reads_committed() RETURNS boolean LANGUAGE sql AS $$
    SELECT current_setting('transaction_isolation') IN ('read committed', 'read uncommitted')
$$;

-- Whether no other transaction holds a key of the kind 'key' or 'unique' that the batch has. An uncommitted
-- key shows only to an insert. That is rolled back, so its subtransaction does not stay in the snapshots.
-- `p_wait` is as in `take_keys`.
CREATE OR REPLACE FUNCTION taskmq.keys_are_free(p_ids text[], p_links json[], p_kind text, p_wait text)
RETURNS boolean LANGUAGE plpgsql AS $$
BEGIN
    IF taskmq.reads_committed() AND NOT taskmq.is_held({CALLERS_CLAIMS_LOCK}) THEN
        RETURN true;
    END IF;
    BEGIN
        PERFORM taskmq.swap_lock_timeout(p_wait);
        INSERT INTO taskmq.keys (key, job_id, fingerprint, expires_at)
        SELECT DISTINCT link->>p_kind COLLATE "C", '', '', 0
        FROM unnest(p_ids, p_links) AS job (id, link) WHERE id IS NOT NULL AND link->>p_kind IS NOT NULL ORDER BY 1
        ON CONFLICT (key) DO UPDATE SET expires_at = 0 WHERE false;
        RAISE EXCEPTION 'taskmq: the keys are free' USING ERRCODE = 'TQ005';
    EXCEPTION
        WHEN SQLSTATE 'TQ005' THEN RETURN true;
        WHEN lock_not_available OR deadlock_detected OR serialization_failure THEN RETURN false;
    END;
END $$;

-- `take_keys`, or NULL if it would deadlock or time out.
CREATE OR REPLACE FUNCTION taskmq.try_to_take_keys(
    p_now double precision, p_ids text[], p_links json[], p_wait text, p_in_transaction boolean
) RETURNS text[] LANGUAGE plpgsql AS $$
BEGIN
    IF p_in_transaction AND NOT taskmq.may_use_subtransaction() THEN
        IF NOT taskmq.keys_are_free(p_ids, p_links, 'key', p_wait) THEN
            RETURN NULL;
        END IF;
        RETURN taskmq.take_keys(p_now, p_ids, p_links, p_wait);
    END IF;
    BEGIN
        RETURN taskmq.take_keys(p_now, p_ids, p_links, p_wait);
    EXCEPTION WHEN deadlock_detected OR lock_not_available THEN
        RETURN NULL;
    END;
END $$;

-- Whether a merged call changes a job that other jobs may be waiting behind.
CREATE OR REPLACE FUNCTION taskmq.would_move_in_line(r taskmq.jobs, p_link json) RETURNS boolean LANGUAGE sql AS $$
    SELECT (r.gate IS NOT NULL OR coalesce(taskmq.is_ordered(r.limits), false))
        AND (p_link->>'after_id' IS NOT NULL OR taskmq.outlasts(r, p_link))
$$;

-- `try_to_merge_calls`, undoing its locks and changes if it returns NULL.
CREATE OR REPLACE FUNCTION taskmq.merge_calls_in_subtransaction(
    p_now double precision, p_ids text[], p_links json[], p_in_transaction boolean
) RETURNS text[] LANGUAGE plpgsql AS $$
DECLARE
    v_targets text[];
BEGIN
    PERFORM pg_advisory_xact_lock_shared(hashtext('taskmq'), {CALLERS_KEYS_LOCK});
    PERFORM taskmq.lock_unique_keys(p_now, p_ids, p_links, '{NO_WAIT}');
    v_targets := taskmq.merge_calls(p_now, p_ids, p_links, true, p_in_transaction);
    IF EXISTS (
        SELECT 1 FROM unnest(v_targets, p_links) AS merged (target, link)
        WHERE (SELECT taskmq.would_move_in_line(jobs, link) FROM taskmq.jobs WHERE id = target)
    ) THEN
        RAISE EXCEPTION 'taskmq: other jobs may wait behind this one' USING ERRCODE = 'lock_not_available';
    END IF;
    IF EXISTS (
        SELECT 1 FROM unnest(v_targets, p_links) AS merged (target, link)
        WHERE target IS NULL AND link->>'order' IS NOT NULL AND link->>'unique' IS NOT NULL
            AND taskmq.ends_with_deferred_merge(link->>'order')
    ) THEN
        RAISE EXCEPTION 'taskmq: the last job of the key is not known yet' USING ERRCODE = 'lock_not_available';
    END IF;
    RETURN v_targets;
EXCEPTION WHEN lock_not_available OR deadlock_detected OR serialization_failure THEN
    RETURN NULL;
END $$;

-- Lock the jobs that hold the batch's unique keys, as `merge_calls` will, without waiting. Returns whether
-- `merge_calls` is then certain to succeed. The keys must be locked.
CREATE OR REPLACE FUNCTION taskmq.lock_key_holders(p_now double precision, p_ids text[], p_links json[])
RETURNS boolean LANGUAGE plpgsql AS $$
DECLARE
    v_link json;
    r taskmq.jobs;
BEGIN
    FOR v_link IN
        SELECT link FROM unnest(p_ids, p_links) AS job (id, link) WHERE id IS NOT NULL AND link->>'unique' IS NOT NULL
    LOOP
        IF v_link->>'order' IS NOT NULL AND taskmq.ends_with_deferred_merge(v_link->>'order') THEN
            RETURN false;
        END IF;
        SELECT * INTO r FROM taskmq.jobs WHERE id = coalesce(
            (SELECT job_id FROM taskmq.last_pending_call(v_link->>'unique', true)),
            (SELECT job_id FROM taskmq.keys WHERE key = v_link->>'unique'));
        CONTINUE WHEN NOT FOUND OR r.finished_at IS NOT NULL;
        IF r.state <> 'QUEUED' OR r.deliveries > 0 OR NOT taskmq.reads_committed() THEN
            RETURN false;
        ELSIF taskmq.changes(r, v_link, p_now) THEN
            PERFORM 1 FROM taskmq.jobs
            WHERE seq = r.seq AND state = 'QUEUED' AND deliveries = 0 AND NOT taskmq.would_move_in_line(jobs, v_link)
            FOR NO KEY UPDATE SKIP LOCKED;
        ELSE
            PERFORM 1 FROM taskmq.jobs WHERE seq = r.seq AND state = 'QUEUED' AND deliveries = 0 FOR KEY SHARE SKIP LOCKED;
        END IF;
        IF NOT FOUND THEN
            RETURN false;
        END IF;
    END LOOP;
    RETURN true;
END $$;

-- `merge_calls` for a transaction that must wait for no other one, or NULL.
CREATE OR REPLACE FUNCTION taskmq.try_to_merge_calls(
    p_now double precision, p_ids text[], p_links json[], p_in_transaction boolean
) RETURNS text[] LANGUAGE plpgsql AS $$
BEGIN
    IF p_in_transaction AND NOT taskmq.may_use_subtransaction() THEN
        IF NOT taskmq.keys_are_free(p_ids, p_links, 'unique', '{NO_WAIT}') THEN
            RETURN NULL;
        END IF;
        PERFORM pg_advisory_xact_lock_shared(hashtext('taskmq'), {CALLERS_KEYS_LOCK});
        PERFORM taskmq.lock_unique_keys(p_now, p_ids, p_links, NULL);
        IF taskmq.lock_key_holders(p_now, p_ids, p_links) THEN
            RETURN taskmq.merge_calls(p_now, p_ids, p_links, true, true);
        END IF;
    END IF;
    RETURN taskmq.merge_calls_in_subtransaction(p_now, p_ids, p_links, p_in_transaction);
END $$;
