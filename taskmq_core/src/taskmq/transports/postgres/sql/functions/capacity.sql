-- Queues of a limited length.

-- Lock the ready jobs that a full queue drops: lowest priority first, then oldest first. A job that
-- another transaction has locked is skipped. A caller's transaction runs beside workers, and must not
-- keep the lock of a job that one of them has just reserved; it then starts over.
CREATE OR REPLACE FUNCTION taskmq.lock_jobs_to_drop(
    p_queue text, p_count integer, p_now double precision, p_in_transaction boolean
) RETURNS bigint[] LANGUAGE plpgsql AS $$
DECLARE
    v_seqs bigint[];
    v_are_ready boolean;
BEGIN
    LOOP
        BEGIN
            SELECT array_agg(seq), bool_and(locked_phase IN ({READY}, {DELAYED})) INTO v_seqs, v_are_ready
            FROM (
                SELECT candidate.seq, locked.phase AS locked_phase
                FROM (
                    SELECT seq, priority, rank, fail_fast FROM taskmq.jobs WHERE phase = {READY} AND queue = p_queue
                    UNION ALL
                    SELECT seq, priority, rank, fail_fast FROM taskmq.jobs
                    WHERE phase = {DELAYED} AND queue = p_queue AND visible_at <= p_now
                    ORDER BY priority, rank, seq OFFSET 0
                ) AS candidate
                CROSS JOIN LATERAL (
                    SELECT phase FROM taskmq.jobs WHERE jobs.seq = candidate.seq FOR UPDATE SKIP LOCKED
                ) AS locked
                WHERE NOT p_in_transaction OR candidate.fail_fast IS NULL
                LIMIT p_count
            ) AS lowest;
            IF NOT v_are_ready THEN
                RAISE EXCEPTION 'taskmq: a job has just left its queue' USING ERRCODE = 'TQ004';
            END IF;
            RETURN v_seqs;
        EXCEPTION WHEN SQLSTATE 'TQ004' THEN
            NULL;
        END;
    END LOOP;
END $$;

-- Make room in a queue for `p_coming` jobs: refuse them (TQ003), or dead-letter ready jobs.
CREATE OR REPLACE FUNCTION taskmq.make_room_for(
    p_queue text, p_capacity integer, p_may_drop boolean, p_coming integer, p_now double precision,
    p_in_transaction boolean, INOUT ended text[], INOUT lanes taskmq.lane[]
) LANGUAGE plpgsql AS $$
DECLARE
    r taskmq.jobs;
    v_seqs bigint[];
    v_ready integer;
    v_depth integer;
    v_excess integer;
BEGIN
    SELECT count(*) FILTER (WHERE is_ready), count(*) INTO v_ready, v_depth FROM (
        SELECT true AS is_ready FROM taskmq.jobs WHERE phase = {READY} AND queue = p_queue
        UNION ALL
        SELECT visible_at <= p_now FROM taskmq.jobs WHERE phase = {DELAYED} AND queue = p_queue
        UNION ALL
        SELECT false FROM taskmq.jobs WHERE phase = {HELD} AND phase <= {DEAD} AND queue = p_queue
    ) AS queued;
    v_excess := v_depth + p_coming - p_capacity;
    IF v_excess > (CASE WHEN p_may_drop THEN v_ready ELSE 0 END) THEN
        RAISE EXCEPTION 'taskmq: queue full' USING ERRCODE = 'TQ003',
            DETAIL = json_build_array(p_queue, v_depth, p_coming, p_capacity)::text;
    ELSIF v_excess <= 0 THEN
        RETURN;
    END IF;
    v_seqs := taskmq.lock_jobs_to_drop(p_queue, v_excess, p_now, p_in_transaction);
    IF v_seqs IS NULL THEN
        RETURN;
    END IF;
    PERFORM taskmq.refund_turns(v_seqs);
    lanes := lanes || taskmq.lanes_of_jobs(v_seqs);
    FOR r IN SELECT * FROM taskmq.jobs WHERE seq = ANY (v_seqs) ORDER BY seq LOOP
        ended := ended || r.id;
        PERFORM taskmq.save(taskmq.dead_letter(r, 'queue_full', p_now, NULL, '"queue_full"'));
    END LOOP;
END $$;

-- Make room for the jobs of a batch. `p_ids` is NULL for those that will not be stored, and `p_children`
-- has the positions of those with dependencies, which take no room. Returns the queues that get a ready
-- job, and the jobs that end.
CREATE OR REPLACE FUNCTION taskmq.enforce_capacities(
    p_now double precision, p_ids text[], p_shape integer[], p_shapes json, p_links json[],
    p_children integer[], p_in_transaction boolean, OUT queues text[], OUT ended text[]
) LANGUAGE plpgsql AS $$
DECLARE
    v_shape_queues CONSTANT text[] := ARRAY(SELECT value->>'queue' FROM json_array_elements(p_shapes));
    v_job_queues text[] := '{}';
    v_takes_room boolean[] := array_fill(true, ARRAY[cardinality(p_ids)]);
    v_lanes taskmq.lane[] := '{}';
    v_position integer;
    r record;
BEGIN
    queues := '{}';
    ended := '{}';
    FOR n IN 1 .. cardinality(p_ids) LOOP
        v_job_queues[n] := v_shape_queues[coalesce(p_shape[n], 1)];
    END LOOP;
    FOREACH v_position IN ARRAY coalesce(p_children, '{}') LOOP
        v_takes_room[v_position] := false;
    END LOOP;
    FOR r IN
        SELECT queue, max((link->>'capacity')::integer) AS capacity,
            bool_or(link->>'overflow' = 'drop_oldest') AS may_drop,
            count(*) FILTER (WHERE takes_room)::integer AS coming
        FROM unnest(p_ids, v_job_queues, p_links, v_takes_room) WITH ORDINALITY AS job (id, queue, link, takes_room, n)
        WHERE id IS NOT NULL GROUP BY queue ORDER BY min(n)
    LOOP
        CONTINUE WHEN r.capacity IS NULL OR r.coming = 0;
        SELECT * INTO ended, v_lanes FROM taskmq.make_room_for(
            r.queue, r.capacity, r.may_drop, r.coming, p_now, p_in_transaction, ended, v_lanes);
    END LOOP;
    IF cardinality(ended) = 0 THEN
        RETURN;
    ELSIF NOT p_in_transaction THEN
        SELECT * INTO queues, ended, v_lanes FROM taskmq.handle_losses(ended, p_now, queues, ended, v_lanes);
        queues := queues || (taskmq.refill(v_lanes, p_now)).ready;
    ELSIF cardinality(v_lanes) > 0
        OR EXISTS (SELECT 1 FROM taskmq.jobs WHERE id = ANY (ended) AND workflow IS NOT NULL)
        OR EXISTS (SELECT 1 FROM taskmq.edges WHERE parent = ANY (ended))
    THEN
        PERFORM taskmq.defer(p_now, json_build_object('do', 'propagate', 'jobs', ended::text, 'lanes', v_lanes::text));
    END IF;
END $$;
