-- Insert the rows of a batch of jobs.
--
-- Most jobs of a batch differ only in id and envelope. The other columns form a "shape", a JSON
-- object in the list `p_shapes`. `p_shape` has each job's shape number (NULL: all have the first).
-- `p_data` is the concatenated envelopes, and `p_ends` has their end offsets. A job whose id is NULL is
-- left out.

-- The numbered shapes of a batch, with the initial phase of their jobs. Ordered jobs begin as held, so that
-- a long key leaves no dead entries in the index of ready jobs. `join_order` must follow for them.
CREATE OR REPLACE FUNCTION taskmq.shapes(p_shapes json, p_now double precision) RETURNS TABLE (
    number bigint, phase smallint, visible_at double precision, queue text,
    priority smallint, task text, expires_at double precision, result_ttl double precision,
    keep_result boolean, on_receipt boolean, max_deliveries integer, workflow text, key text,
    limits text, fail_fast boolean, run_if text
) LANGUAGE sql STABLE AS $$
    SELECT
        ordinality,
        CASE WHEN s.eta > p_now THEN {DELAYED} WHEN taskmq.is_ordered(s.limits) THEN {HELD} ELSE {READY} END::smallint,
        greatest(p_now, s.eta), s.queue, s.priority, s.task,
        s.expires_at, s.result_ttl, s.keep_result, s.on_receipt, s.max_deliveries, s.workflow, s.key,
        s.limits, s.fail_fast, s.run_if
    FROM ROWS FROM (json_to_recordset(p_shapes) AS (
        queue text, priority smallint, task text, eta double precision,
        expires_at double precision, result_ttl double precision, keep_result boolean,
        on_receipt boolean, max_deliveries integer, workflow text, key text, limits text,
        fail_fast boolean, run_if text
    )) WITH ORDINALITY AS s
$$;

-- The rows of new jobs, in the order of the batch.
CREATE OR REPLACE FUNCTION taskmq.new_rows(
    p_now double precision, p_ids text[], p_shape integer[], p_shapes json, p_ends integer[],
    p_data bytea
) RETURNS TABLE (
    id text, phase smallint, state text, queue text, priority smallint, visible_at double precision,
    expires_at double precision, result_ttl double precision,
    keep_result boolean, on_receipt boolean, max_deliveries integer, task text,
    enqueued_at double precision, workflow text, key text, limits text, fail_fast boolean,
    run_if text, envelope bytea
) LANGUAGE sql STABLE AS $$
    SELECT
        job.id, s.phase, 'QUEUED', s.queue, s.priority, s.visible_at, s.expires_at,
        s.result_ttl, s.keep_result, s.on_receipt, s.max_deliveries, s.task, p_now, s.workflow,
        s.key, s.limits, s.fail_fast, s.run_if,
        substring(p_data FROM job.start + 1 FOR job.stop - job.start)
    FROM unnest(p_ids, p_shape, p_ends, array_prepend(0, p_ends[:cardinality(p_ends) - 1]))
        WITH ORDINALITY AS job (id, shape, stop, start, n)
    JOIN taskmq.shapes(p_shapes, p_now) AS s ON s.number = coalesce(job.shape, 1)
    WHERE job.id IS NOT NULL
    ORDER BY job.n
$$;

-- Insert the rows of a batch in bulk. Returns false, and has inserted nothing, if an id exists. Duplicates
-- are rare, and checking each row would add a fifth to the cost. A batch with one shape, the usual case,
-- needs no join or sort.
CREATE OR REPLACE FUNCTION taskmq.insert_new_jobs(
    p_now double precision, p_ids text[], p_shape integer[], p_shapes json, p_ends integer[],
    p_data bytea
) RETURNS boolean LANGUAGE plpgsql AS $$
BEGIN
    IF json_array_length(p_shapes) = 1 THEN
        INSERT INTO taskmq.jobs (
            id, phase, state, queue, priority, visible_at, expires_at, result_ttl,
            keep_result, on_receipt, max_deliveries, task, enqueued_at, workflow, key, limits,
            fail_fast, run_if, envelope
        )
        SELECT
            job.id, s.phase, 'QUEUED', s.queue, s.priority, s.visible_at, s.expires_at,
            s.result_ttl, s.keep_result, s.on_receipt, s.max_deliveries, s.task, p_now, s.workflow,
            s.key, s.limits, s.fail_fast, s.run_if,
            substring(p_data FROM job.start + 1 FOR job.stop - job.start)
        FROM taskmq.shapes(p_shapes, p_now) AS s
        CROSS JOIN unnest(p_ids, p_ends, array_prepend(0, p_ends[:cardinality(p_ends) - 1]))
            AS job (id, stop, start)
        WHERE job.id IS NOT NULL;
    ELSE
        INSERT INTO taskmq.jobs (
            id, phase, state, queue, priority, visible_at, expires_at, result_ttl,
            keep_result, on_receipt, max_deliveries, task, enqueued_at, workflow, key, limits,
            fail_fast, run_if, envelope
        )
        SELECT * FROM taskmq.new_rows(p_now, p_ids, p_shape, p_shapes, p_ends, p_data);
    END IF;
    RETURN true;
EXCEPTION WHEN unique_violation THEN
    RETURN false;
END $$;

-- Insert the rows of a batch. Returns the ids that were new, or NULL if all were. A caller's transaction
-- does without the subtransaction of `insert_new_jobs`: see contended_keys.sql.
CREATE OR REPLACE FUNCTION taskmq.insert_jobs(
    p_now double precision, p_ids text[], p_shape integer[], p_shapes json, p_ends integer[],
    p_data bytea, p_in_transaction boolean
) RETURNS text[] LANGUAGE plpgsql AS $$
DECLARE
    v_created text[];
BEGIN
    IF p_in_transaction OR NOT taskmq.insert_new_jobs(p_now, p_ids, p_shape, p_shapes, p_ends, p_data) THEN
        WITH added AS (
            INSERT INTO taskmq.jobs (
                id, phase, state, queue, priority, visible_at, expires_at, result_ttl,
                keep_result, on_receipt, max_deliveries, task, enqueued_at, workflow, key, limits,
                fail_fast, run_if, envelope
            )
            SELECT * FROM taskmq.new_rows(p_now, p_ids, p_shape, p_shapes, p_ends, p_data)
            ON CONFLICT (id) DO NOTHING
            RETURNING id
        )
        SELECT coalesce(array_agg(id), '{}') INTO v_created FROM added;
    END IF;
    IF strpos(p_shapes::text, '"workflow":"') > 0 THEN
        INSERT INTO taskmq.members (workflow, seq)
        SELECT workflow, seq FROM taskmq.jobs
        WHERE id = ANY (coalesce(v_created, p_ids)) AND workflow IS NOT NULL;
    END IF;
    RETURN v_created;
END $$;

