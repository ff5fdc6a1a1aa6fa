-- Store a batch of jobs atomically.
--
-- Most jobs of a batch differ only in id and envelope. The other columns form a "shape", a JSON
-- object in the list `p_shapes`. `p_shape` has each job's shape number (NULL: all have the first).
-- `p_data` is the concatenated envelopes, and `p_ends` has their end offsets.

-- The numbered shapes of a batch, with the initial phase of their jobs.
CREATE OR REPLACE FUNCTION taskmq.shapes(p_shapes json, p_now double precision) RETURNS TABLE (
    number bigint, phase smallint, visible_at double precision, queue text,
    priority smallint, task text, expires_at double precision, result_ttl double precision,
    keep_result boolean, on_receipt boolean, max_deliveries integer, workflow text, key text,
    limits text, fail_fast boolean, run_if text
) LANGUAGE sql STABLE AS $$
    SELECT
        ordinality, CASE WHEN s.eta > p_now THEN {DELAYED}::smallint ELSE {READY}::smallint END,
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
    ORDER BY job.n
$$;

-- Insert the rows of a batch. Returns the ids that were new, or NULL if all were. Duplicates are
-- rare, so it inserts first and handles a unique violation: checking each row would add a fifth to
-- the cost. A batch with one shape, the usual case, needs no join or sort.
CREATE OR REPLACE FUNCTION taskmq.insert_jobs(
    p_now double precision, p_ids text[], p_shape integer[], p_shapes json, p_ends integer[],
    p_data bytea
) RETURNS text[] LANGUAGE plpgsql AS $$
DECLARE
    v_created text[];
BEGIN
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
                AS job (id, stop, start);
        ELSE
            INSERT INTO taskmq.jobs (
                id, phase, state, queue, priority, visible_at, expires_at, result_ttl,
                keep_result, on_receipt, max_deliveries, task, enqueued_at, workflow, key, limits,
                fail_fast, run_if, envelope
            )
            SELECT * FROM taskmq.new_rows(p_now, p_ids, p_shape, p_shapes, p_ends, p_data);
        END IF;
    EXCEPTION WHEN unique_violation THEN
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
    END;
    IF strpos(p_shapes::text, '"workflow":"') > 0 THEN
        INSERT INTO taskmq.members (workflow, seq)
        SELECT workflow, seq FROM taskmq.jobs
        WHERE id = ANY (coalesce(v_created, p_ids)) AND workflow IS NOT NULL;
    END IF;
    RETURN v_created;
END $$;

-- Fast path for one plain job, the most common call: one statement, at a third of the cost. Returns
-- NULL without storing it if the id exists or its line uses fair scheduling.
CREATE OR REPLACE FUNCTION taskmq.enqueue_one(
    p_now double precision, p_id text, p_queue text, p_priority smallint, p_task text,
    p_eta double precision, p_expires_at double precision, p_result_ttl double precision,
    p_keep_result boolean, p_on_receipt boolean, p_max_deliveries integer, p_workflow text,
    p_envelope bytea
) RETURNS boolean LANGUAGE plpgsql AS $$
DECLARE
    v_now CONSTANT double precision := coalesce(p_now, extract(epoch FROM clock_timestamp()));
    v_later CONSTANT boolean := coalesce(p_eta > v_now, false);
    v_seq bigint;
BEGIN
    INSERT INTO taskmq.jobs (
        id, phase, state, queue, priority, visible_at, expires_at, result_ttl, keep_result,
        on_receipt, max_deliveries, task, enqueued_at, workflow, envelope
    )
    SELECT
        p_id, CASE WHEN v_later THEN {DELAYED} ELSE {READY} END, 'QUEUED', p_queue, p_priority,
        CASE WHEN v_later THEN p_eta ELSE v_now END, p_expires_at, p_result_ttl, p_keep_result,
        p_on_receipt, p_max_deliveries, p_task, v_now, p_workflow, p_envelope
    WHERE NOT EXISTS (
        SELECT 1 FROM taskmq.lines WHERE queue = p_queue AND priority = p_priority)
    ON CONFLICT (id) DO NOTHING
    RETURNING seq INTO v_seq;
    IF NOT FOUND THEN
        RETURN NULL;
    END IF;
    IF p_workflow IS NOT NULL THEN
        INSERT INTO taskmq.members (workflow, seq) VALUES (p_workflow, v_seq);
    END IF;
    IF NOT pg_try_advisory_xact_lock(hashtext('taskmq'), {QUEUE_LISTENERS_LOCK}) THEN
        PERFORM taskmq.announce('w', ARRAY[p_queue], NULL);
    END IF;
    RETURN true;
END $$;

-- Store a batch of plain jobs. Returns the new ids (NULL: all), or 'linked' without storing
-- anything if a line uses fair scheduling: the client then calls `enqueue_linked`.
CREATE OR REPLACE FUNCTION taskmq.enqueue(
    p_now double precision, p_ids text[], p_shape integer[], p_shapes json, p_ends integer[],
    p_data bytea
) RETURNS text LANGUAGE plpgsql AS $$
DECLARE
    v_created text[];
BEGIN
    p_now := coalesce(p_now, extract(epoch FROM clock_timestamp()));
    IF EXISTS (SELECT 1 FROM taskmq.lines) AND EXISTS (
        SELECT 1 FROM json_to_recordset(p_shapes) AS s (queue text, priority smallint)
        JOIN taskmq.lines USING (queue, priority)
    ) THEN
        RETURN 'linked';
    END IF;
    v_created := taskmq.insert_jobs(p_now, p_ids, p_shape, p_shapes, p_ends, p_data);
    PERFORM taskmq.announce('w', ARRAY(SELECT value->>'queue' FROM json_array_elements(p_shapes)), NULL);
    RETURN array_to_json(v_created)::text;
END $$;

-- Store a batch with keys, dependencies, limits, fairness or a queue capacity. `p_links` has an
-- object for each job, or is NULL if none has a key, a fair key or a capacity. `p_children`
-- (positions in the batch) and `p_parents` (ids) are parallel arrays of dependency edges, or NULL.
-- Returns each job's id and whether it is new (NULL: all are), or the reason why the batch was
-- refused. `p_alone` is NULL in a caller's transaction, where the advisory lock is not taken.
CREATE OR REPLACE FUNCTION taskmq.enqueue_linked(
    p_now double precision, p_ids text[], p_shape integer[], p_shapes json, p_ends integer[],
    p_data bytea, p_links json, p_children integer[], p_parents text[], p_alone boolean
) RETURNS text LANGUAGE plpgsql
SET enable_seqscan = off SET jit = off AS $$
DECLARE
    v_sqlstate text;
    v_detail text;
BEGIN
    IF p_alone IS NOT NULL THEN
        PERFORM taskmq.lock_store(p_alone);
    END IF;
    BEGIN
        RETURN taskmq.store_batch(
            coalesce(p_now, extract(epoch FROM clock_timestamp())), p_ids, p_shape, p_shapes, p_ends,
            p_data, p_links, p_children, p_parents, p_alone IS NOT NULL
        );
    EXCEPTION WHEN SQLSTATE 'TQ001' OR SQLSTATE 'TQ002' OR SQLSTATE 'TQ003' THEN
        GET STACKED DIAGNOSTICS v_sqlstate = RETURNED_SQLSTATE, v_detail = PG_EXCEPTION_DETAIL;
        RETURN json_build_object('refused', v_sqlstate, 'why', v_detail::json)::text;
    END;
END $$;

-- Assign an idempotency key to job `p_id`, unless it is in use. Returns the job that has it, and
-- raises TQ001 if that is another call. `p_new_ids` are the jobs that the batch is about to store.
CREATE OR REPLACE FUNCTION taskmq.resolve_key(
    p_now double precision, p_id text, p_link json, p_new_ids text[]
) RETURNS text LANGUAGE plpgsql AS $$
DECLARE
    k taskmq.keys;
BEGIN
    INSERT INTO taskmq.keys AS held (key, job_id, fingerprint, expires_at) VALUES (
        p_link->>'key', p_id, p_link->>'fingerprint', p_now + (p_link->>'key_ttl')::double precision
    )
    ON CONFLICT (key) DO UPDATE SET
        job_id = excluded.job_id, fingerprint = excluded.fingerprint,
        expires_at = excluded.expires_at
    -- A key with a TTL of 0 still deduplicates within its batch.
    WHERE held.expires_at <= p_now AND NOT held.job_id = ANY (p_new_ids);
    IF FOUND THEN
        RETURN p_id;
    END IF;
    SELECT * INTO k FROM taskmq.keys WHERE key = p_link->>'key';
    IF k.fingerprint <> p_link->>'fingerprint' THEN
        RAISE EXCEPTION 'taskmq: key in use' USING ERRCODE = 'TQ001',
            DETAIL = json_build_array(p_id, k.job_id)::text;
    END IF;
    RETURN k.job_id;
END $$;

-- The body of `enqueue_linked`. Raises TQ001 for a key conflict, TQ002 for an unknown dependency and
-- TQ003 for a full queue. `p_has_lock` is false in a caller's transaction.
CREATE OR REPLACE FUNCTION taskmq.store_batch(
    p_now double precision, p_ids text[], p_shape integer[], p_shapes json, p_ends integer[],
    p_data bytea, p_links json, p_children integer[], p_parents text[], p_has_lock boolean
) RETURNS text LANGUAGE plpgsql AS $$
DECLARE
    v_new integer[];  -- positions in the batch
    v_new_ids text[];
    v_duplicates jsonb := '{}';  -- by position: the job that already has the key
    v_merged jsonb := '{}';  -- by position: the job that a unique call is merged into
    v_holder text;
    v_children integer[] := p_children;  -- only of new jobs
    v_parents text[] := p_parents;
    v_stored text[];
    v_lost text[];
    v_ended text[] := '{}';
    v_queues text[] := '{}';
    v_waiting integer[];  -- positions of jobs with dependencies
    v_seqs bigint[];  -- their `seq` values
    v_lanes taskmq.lane[] := '{}';
    -- Skip the per-job checks for features that the batch does not use.
    v_any_key CONSTANT boolean := coalesce(
        strpos(p_links::text, '"key"') > 0 OR strpos(p_links::text, '"unique"') > 0, false);
    v_any_capacity CONSTANT boolean := coalesce(strpos(p_links::text, '"capacity"') > 0, false);
    v_any_turn CONSTANT boolean :=
        coalesce(strpos(p_links::text, '"fair_key"') > 0, false) OR EXISTS (SELECT 1 FROM taskmq.lines);
    v_any_limit CONSTANT boolean := EXISTS (
        SELECT 1 FROM json_array_elements(p_shapes) WHERE value->>'limits' IS NOT NULL);
    r record;
BEGIN
    p_shape := coalesce(p_shape, array_fill(1, ARRAY[coalesce(cardinality(p_ids), 0)]));
    IF v_any_key OR v_any_capacity THEN
        SELECT array_agg(n ORDER BY n), array_agg(id ORDER BY n) INTO v_new, v_new_ids
        FROM (SELECT id, min(n)::integer AS n FROM unnest(p_ids) WITH ORDINALITY AS g (id, n) GROUP BY id) AS given
        WHERE NOT EXISTS (SELECT 1 FROM taskmq.jobs WHERE jobs.id = given.id OFFSET 0);
    ELSE
        -- Without keys or capacities, a job is new if its insert succeeds.
        v_new_ids := coalesce(taskmq.insert_jobs(p_now, p_ids, p_shape, p_shapes, p_ends, p_data), p_ids);
        v_new := ARRAY(SELECT n::integer FROM generate_series(1, cardinality(v_new_ids)) AS n);
        IF cardinality(v_new_ids) < cardinality(p_ids) THEN
            SELECT array_agg(n ORDER BY n), array_agg(id ORDER BY n) INTO v_new, v_new_ids
            FROM (SELECT id, min(n)::integer AS n FROM unnest(p_ids) WITH ORDINALITY AS g (id, n) GROUP BY id) AS given
            JOIN unnest(v_new_ids) AS stored (id) USING (id);
        END IF;
    END IF;
    FOR r IN
        SELECT n, id, link FROM unnest(v_new, v_new_ids) AS g (n, id)
        JOIN json_array_elements(p_links) WITH ORDINALITY AS l (link, place) ON place = n
        WHERE v_any_key AND coalesce(link->>'key', link->>'unique') IS NOT NULL ORDER BY n
    LOOP
        v_holder := r.id;
        IF r.link->>'key' IS NOT NULL THEN
            v_holder := taskmq.resolve_key(p_now, r.id, r.link, v_new_ids);
        END IF;
        IF v_holder = r.id AND r.link->>'unique' IS NOT NULL THEN
            v_holder := taskmq.resolve_unique(p_now, r.id, r.link, v_new_ids);
            IF v_holder <> r.id THEN
                v_merged := v_merged || jsonb_build_object(r.n, v_holder);
                UPDATE taskmq.keys SET job_id = v_holder WHERE key = r.link->>'key';
            END IF;
        END IF;
        CONTINUE WHEN v_holder = r.id;
        v_duplicates := v_duplicates || jsonb_build_object(r.n, v_holder);
        v_new := array_remove(v_new, r.n);
        v_new_ids := array_remove(v_new_ids, r.id);
    END LOOP;
    IF coalesce(cardinality(v_new), 0) = 0 THEN
        IF v_merged <> '{}' THEN
            PERFORM taskmq.debounce_jobs(p_now, v_merged, p_ends, p_data, p_links);
        END IF;
        RETURN (SELECT json_agg(json_build_array(coalesce(v_duplicates->>n::text, id), false) ORDER BY n)
                FROM unnest(p_ids) WITH ORDINALITY AS g (id, n));
    END IF;

    -- Dependencies must exist. Lock their rows, so that none ends before this batch is stored.
    IF p_children IS NOT NULL THEN
        IF cardinality(v_new) < cardinality(p_ids) THEN
            SELECT array_agg(child), array_agg(parent) INTO v_children, v_parents
            FROM unnest(p_children, p_parents) AS e (child, parent)
            JOIN unnest(v_new) AS n ON n = child;
        END IF;
        v_stored := (
            SELECT array_agg(DISTINCT parent) FROM unnest(v_parents) AS e (parent)
            LEFT JOIN unnest(v_new_ids) AS own (id) ON own.id = parent WHERE own.id IS NULL
        );
    END IF;
    IF v_stored IS NOT NULL THEN
        PERFORM 1 FROM taskmq.jobs WHERE id = ANY (v_stored) ORDER BY seq + 0 FOR SHARE;
        SELECT child, parent INTO r
        FROM unnest(v_children, v_parents) AS e (child, parent)
        WHERE NOT EXISTS (SELECT 1 FROM unnest(v_new_ids) AS own (id) WHERE own.id = parent)
        AND NOT EXISTS (SELECT 1 FROM taskmq.jobs WHERE jobs.id = parent OFFSET 0)
        ORDER BY child LIMIT 1;
        IF FOUND THEN
            RAISE EXCEPTION 'taskmq: unknown dependency' USING ERRCODE = 'TQ002',
                DETAIL = json_build_array(p_ids[r.child], r.parent)::text;
        END IF;
    END IF;

    -- Enforce queue capacities.
    FOR r IN
        SELECT
            s.queue,
            max((link->>'capacity')::integer) AS capacity,
            bool_or(link->>'overflow' = 'drop_oldest') AS may_drop,
            count(*) FILTER (WHERE n <> ALL (coalesce(v_children, '{}'))) AS coming
        FROM unnest(v_new) AS n
        JOIN json_array_elements(p_links) WITH ORDINALITY AS l (link, place) ON place = n
        JOIN unnest(p_shape) WITH ORDINALITY AS h (shape, at) ON at = n
        JOIN (
            SELECT value->>'queue' AS queue, o
            FROM json_array_elements(p_shapes) WITH ORDINALITY AS e (value, o)
        ) AS s ON s.o = h.shape
        WHERE v_any_capacity
        GROUP BY s.queue
        HAVING max((link->>'capacity')::integer) IS NOT NULL
            AND count(*) FILTER (WHERE n <> ALL (coalesce(v_children, '{}'))) > 0
        ORDER BY min(n)
    LOOP
        SELECT * INTO v_ended, v_lanes FROM taskmq.make_room(
            r.queue, r.capacity, r.may_drop, r.coming::integer, p_now, v_ended, v_lanes);
    END LOOP;
    IF cardinality(v_ended) > 0 THEN
        SELECT * INTO v_queues, v_ended, v_lanes
        FROM taskmq.handle_lost_jobs(v_ended, p_now, v_queues, v_ended, v_lanes, NOT p_has_lock);
        v_queues := v_queues || (taskmq.refill(v_lanes, p_now)).ready;
    END IF;

    -- Store the jobs and their dependency edges.
    IF NOT v_any_key AND NOT v_any_capacity THEN
        NULL;  -- they are stored already
    ELSIF cardinality(v_new) = cardinality(p_ids) THEN
        PERFORM taskmq.insert_jobs(p_now, p_ids, p_shape, p_shapes, p_ends, p_data);
    ELSE
        SELECT array_agg(shape ORDER BY n) AS shapes, array_agg(stop ORDER BY n) AS ends,
            string_agg(envelope, '' ORDER BY n) AS data
        INTO r
        FROM (
            SELECT n, shape, envelope, sum(octet_length(envelope)) OVER (ORDER BY n)::integer AS stop
            FROM (
                SELECT place, shape, substring(
                    p_data FROM lag(stop, 1, 0) OVER (ORDER BY place) + 1
                    FOR stop - lag(stop, 1, 0) OVER (ORDER BY place)) AS envelope
                FROM unnest(p_shape, p_ends) WITH ORDINALITY AS g (shape, stop, place)
            ) AS cut
            JOIN unnest(v_new) AS n ON n = place
        ) AS wanted;
        PERFORM taskmq.insert_jobs(p_now, v_new_ids, r.shapes, p_shapes, r.ends, r.data);
    END IF;
    IF v_children IS NOT NULL THEN
        SELECT array_agg(n), array_agg(seq) INTO v_waiting, v_seqs
        FROM (
            SELECT n, (SELECT seq FROM taskmq.jobs WHERE jobs.id = g.id) AS seq
            FROM unnest(p_ids) WITH ORDINALITY AS g (id, n)
            JOIN (SELECT DISTINCT child FROM unnest(v_children) AS c (child)) AS waits ON child = n
        ) AS found;
        WITH added AS (
            INSERT INTO taskmq.edges (parent, child, met)
            SELECT parent, seq, CASE WHEN v_stored IS NOT NULL AND 'SUCCEEDED' = (
                SELECT state FROM taskmq.jobs WHERE jobs.id = parent) THEN {EDGE_MET} ELSE {EDGE_UNMET} END
            FROM unnest(v_children, v_parents) AS e (child, parent)
            JOIN unnest(v_waiting, v_seqs) AS w (place, seq) ON place = child
            RETURNING child, met
        ), counted AS (
            SELECT child, count(*) AS number, count(*) FILTER (WHERE met = {EDGE_UNMET}) AS unmet
            FROM added GROUP BY child
        )
        UPDATE taskmq.jobs SET
            dependencies = number, pending = unmet,
            phase = CASE WHEN unmet > 0 THEN {WAITING} WHEN run_if = 'failed' THEN {FINISHED} ELSE phase END,
            state = CASE WHEN unmet > 0 THEN 'WAITING' WHEN run_if = 'failed' THEN 'SKIPPED' ELSE state END,
            purge_at = CASE WHEN unmet = 0 AND run_if = 'failed' THEN p_now + result_ttl END,
            finished_at = CASE WHEN unmet = 0 AND run_if = 'failed' THEN p_now END
        FROM counted WHERE seq = ANY (ARRAY[child]);
        IF v_stored IS NOT NULL THEN
            INSERT INTO taskmq.inputs (parent, codec, data)
            SELECT jobs.id, jobs.result_codec, jobs.result
            FROM taskmq.jobs
            WHERE jobs.id = ANY (v_stored) AND jobs.state = 'SUCCEEDED'
            AND jobs.result_codec IS NOT NULL
            ON CONFLICT (parent) DO NOTHING;
        END IF;
        v_lost := ARRAY(
            SELECT id FROM taskmq.jobs
            WHERE v_stored IS NOT NULL AND id = ANY (v_stored)
            AND state IN ('FAILED', 'EXPIRED', 'REVOKED', 'SKIPPED')
            UNION ALL
            SELECT id FROM taskmq.jobs WHERE seq = ANY (v_seqs) AND phase = {FINISHED}
        );
        IF cardinality(v_lost) > 0 THEN
            SELECT * INTO v_queues, v_ended FROM taskmq.propagate_failure(v_lost, p_now, v_queues, v_ended);
        END IF;
    END IF;

    -- Assign fair turns and apply limits.
    FOR r IN
        SELECT jobs.seq, jobs.queue, jobs.priority, link
        FROM unnest(v_new, v_new_ids) AS g (n, id)
        LEFT JOIN json_array_elements(p_links) WITH ORDINALITY AS l (link, place) ON place = n
        JOIN taskmq.jobs ON jobs.id = ANY (ARRAY[g.id])
        WHERE v_any_turn AND (link->>'fair_key' IS NOT NULL OR EXISTS (
            SELECT 1 FROM taskmq.lines
            WHERE lines.queue = jobs.queue AND lines.priority = jobs.priority
        ) OR EXISTS (SELECT 1 FROM json_array_elements(p_links) AS o WHERE o->>'fair_key' IS NOT NULL))
        ORDER BY n
    LOOP
        IF p_has_lock THEN
            PERFORM taskmq.require_exclusive_lock();
        END IF;
        PERFORM taskmq.assign_turn(
            r.seq, r.queue, r.priority, r.link->>'fair_key',
            (r.link->>'fair_weight')::double precision
        );
    END LOOP;
    IF NOT v_any_limit THEN
        NULL;  -- no job has limits
    ELSIF p_has_lock THEN
        PERFORM taskmq.apply_limits(
            ARRAY(SELECT seq FROM taskmq.jobs WHERE id = ANY (v_new_ids) AND dependencies = 0), p_now
        );
    ELSE
        -- The limits are checked when the job is reserved.
        UPDATE taskmq.jobs SET gate = 'next ' || (
            SELECT taskmq.gate_of(value)
            FROM json_array_elements(limits::json) WITH ORDINALITY AS e (value, n) ORDER BY n DESC LIMIT 1
        )
        WHERE id = ANY (v_new_ids) AND limits IS NOT NULL AND phase + 0 = {READY} AND dependencies = 0;
    END IF;
    IF v_merged <> '{}' THEN
        PERFORM taskmq.debounce_jobs(p_now, v_merged, p_ends, p_data, p_links);
    END IF;
    PERFORM taskmq.announce(
        'w', v_queues || ARRAY(SELECT value->>'queue' FROM json_array_elements(p_shapes)), v_ended
    );
    IF cardinality(v_new) = cardinality(p_ids) THEN
        RETURN NULL;
    END IF;
    RETURN (
        SELECT json_agg(json_build_array(coalesce(v_duplicates->>n::text, id), new IS NOT NULL) ORDER BY n)
        FROM unnest(p_ids) WITH ORDINALITY AS g (id, n)
        LEFT JOIN unnest(v_new) AS new ON new = n
    );
END $$;

-- Make room in a queue: refuse the new jobs (TQ003), or dead-letter ready jobs, lowest priority
-- first, then oldest first. In a caller's transaction workers run concurrently. A job that one of
-- them is reserving is skipped, since it leaves the queue anyway.
CREATE OR REPLACE FUNCTION taskmq.make_room(
    p_queue text, p_capacity integer, p_may_drop boolean, p_coming integer, p_now double precision,
    INOUT ended text[], INOUT lanes taskmq.lane[]
) LANGUAGE plpgsql AS $$
DECLARE
    r taskmq.jobs;
    v_seqs bigint[];
    v_ready integer;
    v_depth integer;
    v_excess integer;
BEGIN
    UPDATE taskmq.jobs SET phase = {READY}
    WHERE phase = {DELAYED} AND queue = p_queue AND visible_at <= p_now;
    v_ready := (SELECT count(*) FROM taskmq.jobs WHERE phase = {READY} AND queue = p_queue);
    v_depth := v_ready
        + (SELECT count(*) FROM taskmq.jobs WHERE phase = {DELAYED} AND queue = p_queue)
        + (SELECT count(*) FROM taskmq.jobs WHERE phase = {HELD} AND phase <= {DEAD} AND queue = p_queue);
    v_excess := v_depth + p_coming - p_capacity;
    IF v_excess > (CASE WHEN p_may_drop THEN v_ready ELSE 0 END) THEN
        RAISE EXCEPTION 'taskmq: queue full' USING ERRCODE = 'TQ003',
            DETAIL = json_build_array(p_queue, v_depth, p_coming, p_capacity)::text;
    ELSIF v_excess <= 0 THEN
        RETURN;
    END IF;
    SELECT array_agg(seq) INTO v_seqs FROM (
        SELECT seq FROM taskmq.jobs WHERE phase = {READY} AND queue = p_queue
        ORDER BY priority, rank, seq LIMIT v_excess FOR UPDATE SKIP LOCKED
    ) AS lowest;
    PERFORM taskmq.refund_turns(v_seqs);
    FOR r IN SELECT * FROM taskmq.jobs WHERE seq = ANY (v_seqs) ORDER BY seq LOOP
        IF r.limits IS NOT NULL THEN
            lanes := lanes || taskmq.lanes_to_refill(r.limits, r.queue, r.priority);
        END IF;
        ended := ended || r.id;
        PERFORM taskmq.save(taskmq.dead_letter(r, 'queue_full', p_now, NULL, '"queue_full"'));
    END LOOP;
END $$;
