-- Idempotency keys.
--
-- The functions here and in unique.sql work on parallel arrays with one element for each job of a batch.
-- `p_links` has each job's JSON object. `p_ids` is NULL for the jobs that will not be stored.
--
-- `keys.expires_at` is the earliest time at which a key can expire. After that its job decides, so ending a
-- job does not touch its key. The key's `key_ttl` is the time from the job's enqueue to `expires_at`. Where
-- that does not hold, after a renewal or a merge, a document records it.

-- All those documents. Their kind ends with the job's id, and their name is the key.
CREATE OR REPLACE FUNCTION taskmq.key_ttls() RETURNS SETOF taskmq.documents LANGUAGE sql STABLE AS $$
    SELECT * FROM taskmq.documents WHERE kind >= '{KEY_TTL_PREFIX}' AND kind < rtrim('{KEY_TTL_PREFIX}', ':') || ';'
$$;

-- Record a key's lifetime. `p_expires_at` is its expiry, if that cannot be written to its row.
CREATE OR REPLACE FUNCTION taskmq.record_key_ttl(
    p_key text, p_job text, p_ttl double precision, p_expires_at double precision
) RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    INSERT INTO taskmq.documents AS own (kind, name, data, revision)
    VALUES ('{KEY_TTL_PREFIX}' || p_job, p_key, convert_to(p_ttl::text, 'UTF8'), coalesce(p_expires_at::text, ''))
    ON CONFLICT (kind, name) DO UPDATE SET data = excluded.data, revision = excluded.revision
    WHERE (own.data, own.revision) <> (excluded.data, excluded.revision);
END $$;

-- A key's lifetime (NULL if its job is gone) and when it expires (infinity while its job is unfinished).
CREATE OR REPLACE FUNCTION taskmq.key_lifetime(entry taskmq.keys, OUT ttl double precision, OUT ends_at double precision)
LANGUAGE plpgsql AS $$
DECLARE
    v_noted_end double precision;
BEGIN
    SELECT convert_from(data, 'UTF8')::double precision, nullif(revision, '')::double precision INTO ttl, v_noted_end
    FROM taskmq.documents WHERE kind = '{KEY_TTL_PREFIX}' || entry.job_id AND name = entry.key;
    SELECT coalesce(ttl, entry.expires_at - enqueued_at), coalesce(finished_at, 'infinity') INTO ttl, ends_at
    FROM taskmq.jobs WHERE id = entry.job_id;
    ends_at := greatest(entry.expires_at, coalesce(ends_at + ttl, v_noted_end));
END $$;

-- Fix the expiry of the keys of finished jobs that are about to be deleted. A caller's transaction may hold a key.
CREATE OR REPLACE FUNCTION taskmq.outlast_jobs(p_seqs bigint[]) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    v_has_records CONSTANT boolean := EXISTS (SELECT 1 FROM taskmq.key_ttls());
    r record;
BEGIN
    FOR r IN
        SELECT entry.key, entry.job_id, own.ttl, own.ends_at
        FROM taskmq.jobs
        CROSS JOIN LATERAL (
            SELECT * FROM taskmq.keys WHERE job_id = jobs.id AND keys.key = ANY (jobs.key || ARRAY(
                SELECT name FROM taskmq.documents WHERE v_has_records AND kind = '{KEY_TTL_PREFIX}' || jobs.id)) OFFSET 0
        ) AS entry
        CROSS JOIN LATERAL taskmq.key_lifetime(entry) AS own
        WHERE seq = ANY (p_seqs) AND finished_at IS NOT NULL AND (jobs.key || '' IS NOT NULL OR v_has_records)
        AND own.ends_at > entry.expires_at
    LOOP
        UPDATE taskmq.keys SET expires_at = r.ends_at WHERE key = (
            SELECT key FROM taskmq.keys WHERE key = r.key AND job_id = r.job_id FOR UPDATE SKIP LOCKED);
        IF NOT FOUND THEN
            PERFORM taskmq.record_key_ttl(r.key, r.job_id, r.ttl, r.ends_at);
        END IF;
    END LOOP;
END $$;

-- Give each free key to the first job that has it. Returns `p_ids` without the jobs whose key is in use.
-- `p_wait` limits the wait for another transaction that has one of the keys; NULL leaves `lock_timeout` as it is.
CREATE OR REPLACE FUNCTION taskmq.take_keys(p_now double precision, p_ids text[], p_links json[], p_wait text)
RETURNS text[] LANGUAGE plpgsql AS $$
DECLARE
    v_timeout CONSTANT text := taskmq.swap_lock_timeout(p_wait);
    v_remaining text[];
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
        WHERE entry.expires_at <= p_now AND (taskmq.key_lifetime(entry)).ends_at <= p_now
        RETURNING job_id
    )
    SELECT array_agg(CASE WHEN key IS NULL OR id IN (SELECT job_id FROM claimed) THEN id END ORDER BY n)
    INTO v_remaining FROM calls;
    PERFORM taskmq.swap_lock_timeout(v_timeout);
    RETURN v_remaining;
END $$;

-- Raise TQ001 if a key that `take_keys` has found in use belongs to a different call.
CREATE OR REPLACE FUNCTION taskmq.check_key_conflicts(p_ids text[], p_remaining text[], p_links json[])
RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    v_conflict json;
BEGIN
    IF p_remaining IS DISTINCT FROM p_ids THEN
        SELECT json_build_array(id, entry.job_id) INTO v_conflict
        FROM unnest(p_ids, p_remaining, p_links) AS job (id, remaining, link)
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
END $$;

-- Free the keys that `take_keys` has given to these jobs, which are not stored after all.
CREATE OR REPLACE FUNCTION taskmq.return_keys(p_ids text[], p_links json[]) RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    DELETE FROM taskmq.keys USING unnest(p_ids, p_links) AS job (id, link)
    WHERE key = ANY (ARRAY[link->>'key']) AND job_id || '' = id;
END $$;

-- Delete or renew up to `p_limit` due keys, unique ones too. Returns the number deleted.
CREATE OR REPLACE FUNCTION taskmq.retire_keys(p_now double precision, p_limit integer)
RETURNS integer LANGUAGE plpgsql AS $$
DECLARE
    v_keys CONSTANT text[] := ARRAY(
        SELECT key FROM taskmq.keys WHERE expires_at <= p_now
        ORDER BY expires_at LIMIT p_limit FOR UPDATE SKIP LOCKED);
    v_deleted integer := 0;
    r record;
BEGIN
    IF cardinality(v_keys) > 0 THEN
        UPDATE taskmq.keys SET expires_at = p_now + {UNIQUE_CHECK_INTERVAL}
        WHERE key = ANY (v_keys) AND starts_with(key, '{UNIQUE_KEY_PREFIX}') AND EXISTS (
            SELECT 1 FROM taskmq.jobs WHERE jobs.id = keys.job_id AND finished_at IS NULL OFFSET 0);
        FOR r IN
            SELECT key, job_id, ttl, ends_at FROM taskmq.keys, taskmq.key_lifetime(keys)
            WHERE key = ANY (v_keys) AND NOT starts_with(key, '{UNIQUE_KEY_PREFIX}') AND ends_at > p_now
        LOOP
            UPDATE taskmq.keys SET expires_at = least(r.ends_at, p_now + r.ttl) WHERE key = r.key;
            IF r.ttl IS NOT NULL THEN
                PERFORM taskmq.record_key_ttl(r.key, r.job_id, r.ttl, NULL);
            END IF;
        END LOOP;
        DELETE FROM taskmq.keys WHERE key = ANY (v_keys) AND expires_at + 0 <= p_now;
        GET DIAGNOSTICS v_deleted = ROW_COUNT;
    END IF;
    RETURN v_deleted;
END $$;
