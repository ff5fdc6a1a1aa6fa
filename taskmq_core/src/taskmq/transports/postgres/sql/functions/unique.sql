-- Merge calls that have the same unique key. See taskmq.transports._unique for the design, and keys.sql
-- for the parameters.
--
-- A job's link has the key's name in `unique`, and `deadline` and `until_finished`. A debounced call
-- also has `replacement` (see `replace_envelope`), `eta`, and `after_id`, the offset of the rest of
-- its envelope. Any other call has `due_at` and `expires_at`, unless its client is older than version 4.
-- A call with `excluded` (job ids) has `until` too, which overrides `until_finished`. The store adds
-- `order`, the order gate, to the link of an ordered job, and `position` if the job is stored already.

CREATE OR REPLACE FUNCTION taskmq.is_excluded(p_id text, p_link json) RETURNS boolean LANGUAGE sql AS $$
    SELECT coalesce((p_link->'excluded')::jsonb ? p_id, false)
$$;

-- Whether a merged call makes a waiting job due earlier. A job that a limit or a move delays stays delayed.
CREATE OR REPLACE FUNCTION taskmq.advances(r taskmq.jobs, p_link json, p_now double precision)
RETURNS boolean LANGUAGE sql AS $$
    SELECT p_link->>'due_at' IS NOT NULL AND r.gate IS NULL AND r.visible_at < {ON_HOLD}
        AND greatest(p_now, (p_link->>'due_at')::double precision) < r.visible_at
$$;

-- Whether a merged call expires later than a waiting job.
CREATE OR REPLACE FUNCTION taskmq.outlasts(r taskmq.jobs, p_link json) RETURNS boolean LANGUAGE sql AS $$
    SELECT p_link->>'due_at' IS NOT NULL AND r.expires_at IS NOT NULL
        AND r.expires_at < coalesce((p_link->>'expires_at')::double precision, 'infinity')
$$;

-- Whether a merged call changes a waiting job.
CREATE OR REPLACE FUNCTION taskmq.changes(r taskmq.jobs, p_link json, p_now double precision)
RETURNS boolean LANGUAGE sql AS $$
    SELECT p_link->>'after_id' IS NOT NULL OR taskmq.advances(r, p_link, p_now) OR taskmq.outlasts(r, p_link)
$$;

-- Lock the unique keys of a batch, and create those that are missing. A debounced key's expiry follows its
-- latest call, and so tells when that was. Other keys are renewed only rarely: see pending_calls.sql.
CREATE OR REPLACE FUNCTION taskmq.lock_unique_keys(
    p_now double precision, p_ids text[], p_links json[], p_wait text
) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    v_timeout CONSTANT text := taskmq.swap_lock_timeout(p_wait);
BEGIN
    INSERT INTO taskmq.keys (key, job_id, fingerprint, expires_at)
    SELECT DISTINCT link->>'unique' COLLATE "C", '', '', p_now + {UNIQUE_CHECK_INTERVAL}
    FROM unnest(p_ids, p_links) AS job (id, link)
    WHERE id IS NOT NULL AND link->>'unique' IS NOT NULL ORDER BY 1
    ON CONFLICT (key) DO UPDATE SET expires_at = excluded.expires_at
    WHERE keys.expires_at < excluded.expires_at - {UNIQUE_CHECK_INTERVAL} / 2
        OR keys.expires_at < excluded.expires_at
        AND keys.key IN (SELECT link->>'unique' FROM unnest(p_links) AS link WHERE link->>'after_id' IS NOT NULL)
        AND NOT EXISTS (SELECT 1 FROM taskmq.last_pending_call(keys.key, false));
    PERFORM taskmq.swap_lock_timeout(v_timeout);
END $$;

-- `lock_unique_keys` in the store's own transaction. Returns false if it has timed out while a caller's
-- transaction holds unique keys, and `p_may_give_up`. The store's other transactions are worth waiting for.
CREATE OR REPLACE FUNCTION taskmq.await_unique_keys(
    p_now double precision, p_ids text[], p_links json[], p_wait text, p_may_give_up boolean
) RETURNS boolean LANGUAGE plpgsql AS $$
BEGIN
    PERFORM taskmq.lock_unique_keys(p_now, p_ids, p_links, p_wait);
    RETURN true;
EXCEPTION WHEN lock_not_available THEN
    IF p_may_give_up AND taskmq.is_held({CALLERS_KEYS_LOCK}) THEN
        RETURN false;
    END IF;
    RAISE;
END $$;

-- For each call, the job that it is merged into, or NULL. The keys must be locked, and are given to the
-- jobs that are not merged. `p_in_transaction`: in a caller's, which may have pending calls.
--
-- A stored job must not start before a call that is merged into it has committed, if the call
-- changes it or `p_keeps_waiting`. So it is locked, which raises lock_not_available if that fails.
CREATE OR REPLACE FUNCTION taskmq.merge_calls(
    p_now double precision, p_ids text[], p_links json[], p_keeps_waiting boolean, p_in_transaction boolean
) RETURNS text[] LANGUAGE plpgsql AS $$
DECLARE
    v_targets text[];
    v_changed text[];
    v_kept text[];
BEGIN
    WITH given AS (
        -- An ordered call begins a new run of its unique key, unless the same call precedes it in both keys.
        SELECT n, id, link, link->>'order' IS NOT NULL
            AND lag(n) OVER (PARTITION BY link->>'order' COLLATE "C", id IS NULL ORDER BY n)
            IS DISTINCT FROM lag(n) OVER (PARTITION BY link->>'unique' COLLATE "C", id IS NULL ORDER BY n) AS begins_run
        FROM unnest(p_ids, p_links) WITH ORDINALITY AS job (id, link, n)
    ), runs AS (
        SELECT n, id, link, entry.key, entry.job_id,
            count(*) FILTER (WHERE begins_run) OVER (PARTITION BY entry.key ORDER BY n) AS run
        FROM given LEFT JOIN LATERAL (
            SELECT key, coalesce(
                (SELECT job_id FROM taskmq.last_pending_call(keys.key, true) WHERE p_in_transaction), job_id) AS job_id
            FROM taskmq.keys WHERE key = link->>'unique' AND given.id IS NOT NULL OFFSET 0
        ) AS entry ON true
    ), calls AS (
        SELECT n, runs.id, link, key, run, stored.id AS stored_id, stored.is_waiting, stored.is_changed,
            run = 0 AND coalesce(stored.is_waiting OR stored.is_started AND coalesce(
                link->>'until' = 'finished', (link->>'until_finished')::boolean), false)
            AND (link->>'order' IS NULL OR taskmq.is_adjacent(stored.id, link->>'order', (link->>'position')::bigint))
            AS is_absorbed
        FROM runs LEFT JOIN LATERAL (
            SELECT jobs.id,
                state = 'QUEUED' AND deliveries = 0 AND (coalesce(p_now < expires_at, true) OR EXISTS (
                    SELECT 1 FROM taskmq.last_pending_call(runs.key, false) AS pending WHERE pending.job_id = jobs.id
                )) AS is_waiting,
                finished_at IS NULL AND cancel_requested = 0 AND NOT (state = 'QUEUED' AND deliveries = 0) AS is_started,
                taskmq.changes(jobs, link, p_now) AS is_changed
            FROM taskmq.jobs WHERE jobs.id = runs.job_id AND NOT taskmq.is_excluded(runs.job_id, link) OFFSET 0
        ) AS stored ON true
    ), decided AS (
        -- The first call of a run that the stored job does not absorb is stored, and absorbs all later ones.
        SELECT *, min(n) FILTER (WHERE NOT is_absorbed) OVER same_run AS first_new,
            first_value(id) OVER same_run AS first_new_id
        FROM calls WINDOW same_run AS (PARTITION BY key, run ORDER BY is_absorbed, n
            ROWS BETWEEN UNBOUNDED PRECEDING AND UNBOUNDED FOLLOWING)
    ), takers AS (
        -- A transaction can take a key from a waiting job again and again.
        SELECT DISTINCT ON (key) key, id, link, p_in_transaction AND (coalesce(is_waiting, false)
            OR EXISTS (SELECT 1 FROM taskmq.last_pending_call(decided.key, true))) AS is_pending
        FROM decided WHERE n = first_new AND key IS NOT NULL ORDER BY key, n DESC
    ), assigned AS (
        UPDATE taskmq.keys SET job_id = takers.id, fingerprint = takers.link->>'deadline'
        FROM takers WHERE keys.key = ANY (ARRAY[takers.key]) AND NOT is_pending
    ), postponed AS (
        INSERT INTO taskmq.pending_calls (called_at, takes_key, key, job_id, link)
        SELECT p_now, true, key, id, link FROM takers WHERE is_pending
    ), merged AS (
        SELECT n, is_changed, is_waiting AND coalesce(n < first_new, true) AS is_waiting,
            CASE WHEN key IS NULL OR n = first_new THEN NULL WHEN n > first_new THEN first_new_id ELSE stored_id END AS target
        FROM decided
    )
    SELECT array_agg(target ORDER BY n),
        array_agg(target) FILTER (WHERE is_waiting AND is_changed),
        array_agg(target) FILTER (WHERE is_waiting AND p_keeps_waiting)
    INTO v_targets, v_changed, v_kept FROM merged;
    IF v_changed IS NULL AND v_kept IS NULL THEN
        RETURN v_targets;
    END IF;
    PERFORM taskmq.lock_jobs(v_changed, 'NO KEY UPDATE');
    PERFORM taskmq.lock_jobs(v_kept, 'KEY SHARE');
    IF EXISTS (
        SELECT 1 FROM unnest(v_changed || v_kept) AS target WHERE NOT EXISTS (
            SELECT 1 FROM taskmq.jobs WHERE id = target AND state = 'QUEUED' AND deliveries = 0 OFFSET 0)
    ) THEN
        RAISE EXCEPTION 'taskmq: the job of a unique key has just started' USING ERRCODE = 'lock_not_available';
    END IF;
    RETURN v_targets;
END $$;

-- Give each waiting job in `p_targets` the earlier due time and the later expiry of the calls that are
-- merged into it. `merge_calls` has locked the jobs that change. Returns the changed queues.
CREATE OR REPLACE FUNCTION taskmq.widen_targets(p_now double precision, p_targets text[], p_links json[])
RETURNS text[] LANGUAGE plpgsql SET extra_float_digits = 1 AS $$
DECLARE
    r taskmq.jobs;
    v_target text;
    v_link json;
    v_queues text[] := '{}';
BEGIN
    FOR v_target, v_link IN
        SELECT target, json_build_object(
            'due_at', min((link->>'due_at')::double precision),
            'expires_at', nullif(max(coalesce((link->>'expires_at')::double precision, 'infinity')), 'infinity'))
        FROM unnest(p_targets, p_links) AS call (target, link)
        WHERE target IS NOT NULL AND link->>'due_at' IS NOT NULL GROUP BY target
    LOOP
        -- A job that a worker has given back since then is not locked yet.
        SELECT * INTO r FROM taskmq.jobs
        WHERE id = v_target AND state = 'QUEUED' AND deliveries = 0
            AND (taskmq.outlasts(jobs, v_link) OR taskmq.advances(jobs, v_link, p_now))
        FOR NO KEY UPDATE SKIP LOCKED;
        CONTINUE WHEN NOT FOUND;
        IF taskmq.outlasts(r, v_link) THEN
            r.expires_at := v_link->>'expires_at';
            PERFORM taskmq.save(r);
        END IF;
        IF taskmq.advances(r, v_link, p_now) THEN
            PERFORM taskmq.save(taskmq.requeue_job(
                r, 'QUEUED', greatest(p_now, (v_link->>'due_at')::double precision), p_now));
            v_queues := v_queues || r.queue;
        END IF;
    END LOOP;
    RETURN v_queues;
END $$;

-- Give a locked job the envelope and the due time of a debounced call. Returns the changed queues.
CREATE OR REPLACE FUNCTION taskmq.debounce_job(p_now double precision, p_id text, p_link json, p_envelope bytea)
RETURNS text[] LANGUAGE plpgsql AS $$
DECLARE
    r taskmq.jobs;
    v_lanes taskmq.lane[];
BEGIN
    SELECT * INTO r FROM taskmq.jobs WHERE id = p_id;
    IF r.gate IS NOT NULL OR taskmq.is_ordered(r.limits) THEN
        v_lanes := taskmq.lanes_to_refill(r.limits, r.queue, r.priority);
    END IF;
    r := taskmq.replace_envelope(r, p_link->'replacement',
        decode(p_link->>'id_prefix', 'escape') || convert_to(to_json(r.id)::text, 'UTF8')
        || substring(p_envelope FROM (p_link->>'after_id')::integer + 1));
    r := taskmq.requeue_job(r, 'QUEUED', greatest(p_now, least(
        (p_link->>'eta')::double precision,
        (SELECT nullif(fingerprint, '')::double precision FROM taskmq.keys WHERE key = p_link->>'unique')
    )), p_now);
    PERFORM taskmq.save(r);
    IF v_lanes IS NULL THEN
        RETURN ARRAY[r.queue];
    END IF;
    RETURN r.queue || (taskmq.refill(v_lanes, p_now)).ready;
END $$;

-- Apply the last debounced call of a batch to each job in `p_targets`. Returns the changed queues.
CREATE OR REPLACE FUNCTION taskmq.debounce_targets(
    p_now double precision, p_targets text[], p_links json[], p_ends integer[], p_data bytea
) RETURNS text[] LANGUAGE sql AS $$
    SELECT array_agg(DISTINCT queue)
    FROM (
        SELECT DISTINCT ON (target) target, link, start, stop
        FROM unnest(p_targets, p_links, array_prepend(0, p_ends), p_ends)
            WITH ORDINALITY AS job (target, link, start, stop, n)
        WHERE target IS NOT NULL AND link->>'after_id' IS NOT NULL ORDER BY target, n DESC
    ) AS last_call,
    unnest(taskmq.debounce_job(p_now, target, link, taskmq.slice(p_data, stop, stop - start))) AS queue
$$;
