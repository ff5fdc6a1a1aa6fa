-- Merge calls that have the same unique key. See taskmq.transports._unique for the design.
--
-- A job's link has the key's name in `unique`, and `deadline` and `until_finished`. A debounced call
-- also has `replacement` (see `replace_envelope`), `eta`, and `after_id`, the offset of the rest of
-- its envelope.

-- `enqueue_linked` for a batch with unique keys. It first locks their entries, in a fixed order and
-- before the store's lock: a producer that waits for another one's transaction blocks no worker.
CREATE OR REPLACE FUNCTION taskmq.enqueue_unique(
    p_now double precision, p_ids text[], p_shape integer[], p_shapes json, p_ends integer[],
    p_data bytea, p_links json, p_children integer[], p_parents text[], p_alone boolean
) RETURNS text LANGUAGE plpgsql SET enable_seqscan = off SET jit = off AS $$
BEGIN
    INSERT INTO taskmq.keys (key, job_id, fingerprint, expires_at)
    SELECT DISTINCT value->>'unique', '', '', taskmq.instant(p_now) + {UNIQUE_CHECK_INTERVAL}
    FROM json_array_elements(p_links) WHERE value->>'unique' IS NOT NULL ORDER BY 1
    ON CONFLICT (key) DO UPDATE SET expires_at = excluded.expires_at;
    RETURN taskmq.enqueue_linked(
        p_now, p_ids, p_shape, p_shapes, p_ends, p_data, p_links, p_children, p_parents, p_alone);
END $$;

-- The id of the job that runs a call: `p_id`, unless the call is merged into another job.
-- `p_new_ids` are the jobs of its batch that are about to be stored.
CREATE OR REPLACE FUNCTION taskmq.resolve_unique(
    p_now double precision, p_id text, p_link json, p_new_ids text[]
) RETURNS text LANGUAGE plpgsql AS $$
DECLARE
    v_holder CONSTANT text := (SELECT job_id FROM taskmq.keys WHERE key = p_link->>'unique');
    v_queue text;
BEGIN
    IF v_holder <> p_id AND v_holder = ANY (p_new_ids) THEN
        RETURN v_holder;
    END IF;
    -- Workers skip a locked job, so it cannot start before a caller's transaction has ended.
    SELECT queue INTO v_queue FROM taskmq.jobs
    WHERE id = v_holder AND state = 'QUEUED' AND deliveries = 0 AND coalesce(p_now < expires_at, true)
    FOR UPDATE;
    IF FOUND THEN
        PERFORM taskmq.announce('w', ARRAY[v_queue], NULL);
        RETURN v_holder;
    END IF;
    IF (p_link->>'until_finished')::boolean AND EXISTS (
        SELECT 1 FROM taskmq.jobs
        WHERE id = v_holder AND finished_at IS NULL AND cancel_requested = 0
        AND NOT (state = 'QUEUED' AND deliveries = 0)
    ) THEN
        RETURN v_holder;
    END IF;
    INSERT INTO taskmq.keys (key, job_id, fingerprint, expires_at)
    VALUES (p_link->>'unique', p_id, p_link->>'deadline', p_now + {UNIQUE_CHECK_INTERVAL})
    ON CONFLICT (key) DO UPDATE SET job_id = excluded.job_id, fingerprint = excluded.fingerprint;
    RETURN p_id;
END $$;

-- Change the debounced jobs of a batch. `p_merged` has their ids, by the position of each call.
CREATE OR REPLACE FUNCTION taskmq.debounce_jobs(
    p_now double precision, p_merged jsonb, p_ends integer[], p_data bytea, p_links json
) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    c record;
    r taskmq.jobs;
    v_start integer;
    v_queues text[] := '{}';
    v_lanes taskmq.lane[] := '{}';
BEGIN
    FOR c IN
        SELECT DISTINCT ON (id) p_merged->>n::text AS id, n, link
        FROM json_array_elements(p_links) WITH ORDINALITY AS l (link, n)
        WHERE p_merged ? n::text AND link->>'after_id' IS NOT NULL ORDER BY id, n DESC
    LOOP
        SELECT * INTO r FROM taskmq.jobs WHERE id = c.id;
        IF r.limits IS NOT NULL THEN
            v_lanes := v_lanes || taskmq.lanes_to_refill(r.limits, r.queue, r.priority);
        END IF;
        v_start := coalesce(p_ends[c.n - 1], 0) + (c.link->>'after_id')::integer;
        r := taskmq.replace_envelope(r, c.link->'replacement',
            decode(c.link->>'id_prefix', 'escape') || convert_to(to_json(r.id)::text, 'UTF8')
            || substring(p_data FROM v_start + 1 FOR p_ends[c.n] - v_start));
        r := taskmq.requeue_job(r, 'QUEUED', greatest(p_now, least(
            (c.link->>'eta')::double precision,
            (SELECT nullif(fingerprint, '')::double precision FROM taskmq.keys WHERE key = c.link->>'unique')
        )), p_now);
        PERFORM taskmq.save(r);
        v_queues := v_queues || r.queue;
    END LOOP;
    IF cardinality(v_lanes) > 0 THEN
        v_queues := v_queues || (taskmq.refill(v_lanes, p_now)).ready;
    END IF;
    PERFORM taskmq.announce('w', v_queues, NULL);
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
