-- Idempotency keys.
--
-- The functions here and in unique.sql work on parallel arrays with one element for each job of a batch.
-- `p_links` has each job's JSON object. `p_ids` is NULL for the jobs that will not be stored.

-- Give each free key to the first job that has it. Returns `p_ids` without the jobs whose key is in use,
-- and raises TQ001 if it is in use by a different call. `p_wait` limits the wait for another transaction
-- that has one of the keys; NULL leaves `lock_timeout` as it is.
CREATE OR REPLACE FUNCTION taskmq.claim_keys(p_now double precision, p_ids text[], p_links json[], p_wait text)
RETURNS text[] LANGUAGE plpgsql AS $$
DECLARE
    v_timeout CONSTANT text := taskmq.swap_lock_timeout(p_wait);
    v_remaining text[];
    v_conflict json;
BEGIN
    WITH calls AS (
        SELECT n, id, link->>'key' COLLATE "C" AS key, link
        FROM unnest(p_ids, p_links) WITH ORDINALITY AS job (id, link, n)
    ), claimed AS (
        INSERT INTO taskmq.keys AS entry (key, job_id, fingerprint, expires_at)
        SELECT DISTINCT ON (key) key, id, link->>'fingerprint', p_now + (link->>'key_ttl')::double precision
        FROM calls WHERE id IS NOT NULL AND key IS NOT NULL ORDER BY key, n
        ON CONFLICT (key) DO UPDATE SET
            job_id = excluded.job_id, fingerprint = excluded.fingerprint, expires_at = excluded.expires_at
        WHERE entry.expires_at <= p_now
        RETURNING job_id
    )
    SELECT array_agg(CASE WHEN key IS NULL OR id IN (SELECT job_id FROM claimed) THEN id END ORDER BY n)
    INTO v_remaining FROM calls;
    PERFORM taskmq.swap_lock_timeout(v_timeout);
    IF v_remaining IS DISTINCT FROM p_ids THEN
        SELECT json_build_array(id, entry.job_id) INTO v_conflict
        FROM unnest(p_ids, v_remaining, p_links) AS job (id, remaining, link)
        CROSS JOIN LATERAL (SELECT * FROM taskmq.keys WHERE key = link->>'key' OFFSET 0) AS entry
        WHERE id IS NOT NULL AND remaining IS NULL AND entry.fingerprint <> link->>'fingerprint'
            -- SQL and Python hash arguments in different ways, so their calls cannot be compared.
            AND starts_with(entry.fingerprint, '{SQL_FINGERPRINT_PREFIX}')
                = starts_with(link->>'fingerprint', '{SQL_FINGERPRINT_PREFIX}')
        LIMIT 1;
        IF FOUND THEN
            RAISE EXCEPTION 'taskmq: the key is in use by job %, which has another task or other arguments',
                v_conflict->>1 USING ERRCODE = 'TQ001', DETAIL = v_conflict::text;
        END IF;
    END IF;
    RETURN v_remaining;
END $$;

-- Delete up to `p_limit` expired keys, but renew the unique keys of unfinished jobs. Returns the
-- number deleted.
CREATE OR REPLACE FUNCTION taskmq.retire_keys(p_now double precision, p_limit integer)
RETURNS integer LANGUAGE plpgsql AS $$
DECLARE
    v_keys CONSTANT text[] := ARRAY(
        SELECT key FROM taskmq.keys WHERE expires_at <= p_now
        ORDER BY expires_at LIMIT p_limit FOR UPDATE SKIP LOCKED);
    v_deleted integer := 0;
BEGIN
    IF cardinality(v_keys) > 0 THEN
        UPDATE taskmq.keys SET expires_at = p_now + {UNIQUE_CHECK_INTERVAL}
        WHERE key = ANY (v_keys) AND starts_with(key, '{UNIQUE_KEY_PREFIX}') AND EXISTS (
            SELECT 1 FROM taskmq.jobs WHERE jobs.id = keys.job_id AND finished_at IS NULL OFFSET 0);
        DELETE FROM taskmq.keys WHERE key = ANY (v_keys) AND expires_at + 0 <= p_now;
        GET DIAGNOSTICS v_deleted = ROW_COUNT;
    END IF;
    RETURN v_deleted;
END $$;
