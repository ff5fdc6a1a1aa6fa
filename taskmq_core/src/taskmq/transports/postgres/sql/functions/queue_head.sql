-- Finding the head of a queue, also while an old snapshot keeps dead rows in the indexes.
--
-- Normally PostgreSQL marks a dead index entry at its first visit and skips it afterwards. It cannot
-- while a long transaction may still see the row, so each look-up would step over every job taken
-- since that transaction began. A session that notices this keeps a scan hint for the queue:
--   ranks, floors  for each priority from -9 to 9, the `rank` and `seq` at which scans start
--   deadlines      the last result of `queue_deadlines`
--   since, until   the period in which the hint is used
-- A job that becomes ready below a floor is found when the hint expires, or as soon as nothing else is
-- ready. Hints are stored in a session setting. Any session may use or lose them, so a pooler is safe.

CREATE OR REPLACE FUNCTION taskmq.scan_hints() RETURNS jsonb LANGUAGE sql STABLE AS $$
    SELECT nullif(current_setting('taskmq_scan_hints.queues_' || 'taskmq', true), '')::jsonb
$$;

-- Store the hint of a queue, or remove it (NULL).
CREATE OR REPLACE FUNCTION taskmq.set_scan_hint(p_queue text, p_hint jsonb)
RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    v_all CONSTANT jsonb := coalesce(taskmq.scan_hints(), '{}') || jsonb_build_object(p_queue, p_hint);
BEGIN
    PERFORM set_config('taskmq_scan_hints.queues_' || 'taskmq', jsonb_strip_nulls(v_all)::text, false);
END $$;

-- The `seq` at which a scan for ready jobs of one priority starts.
CREATE OR REPLACE FUNCTION taskmq.scan_floor(p_queue text, p_priority integer)
RETURNS bigint LANGUAGE sql STABLE AS $$
    SELECT coalesce(((taskmq.scan_hints()->p_queue->>'floors')::bigint[])[p_priority], 0)
$$;

-- The `rank` at which it starts.
CREATE OR REPLACE FUNCTION taskmq.scan_rank(p_queue text, p_priority integer)
RETURNS bigint LANGUAGE sql STABLE AS $$
    SELECT coalesce(((taskmq.scan_hints()->p_queue->>'ranks')::bigint[])[p_priority], 0)
$$;

-- Make scans start no later than at a job that has become ready.
CREATE OR REPLACE FUNCTION taskmq.lower_scan_floor(p_queue text, p_priority integer, p_rank bigint, p_seq bigint)
RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    v_hint CONSTANT jsonb := taskmq.scan_hints()->p_queue;
    v_ranks bigint[] := v_hint->>'ranks';
    v_floors bigint[] := v_hint->>'floors';
BEGIN
    IF (p_rank, p_seq) < (v_ranks[p_priority], v_floors[p_priority]) THEN
        v_ranks[p_priority] := p_rank;
        v_floors[p_priority] := p_seq;
        PERFORM taskmq.set_scan_hint(
            p_queue, v_hint || jsonb_build_object('ranks', v_ranks::text, 'floors', v_floors::text));
    END IF;
END $$;

-- Where the next scan of a priority starts, given its first ready job (NULL: none). That is at the job,
-- or where new jobs would go if they would sort before it.
CREATE OR REPLACE FUNCTION taskmq.scan_start(
    p_queue text, p_priority integer, p_next_seq bigint, INOUT rank bigint, INOUT seq bigint
) LANGUAGE plpgsql AS $$
DECLARE
    v_present bigint;
BEGIN
    IF rank = 0 THEN
        RETURN;
    END IF;
    v_present := (SELECT present FROM taskmq.lines WHERE queue = p_queue AND priority = p_priority);
    IF rank IS NULL OR rank > coalesce(v_present, 0) THEN
        rank := coalesce(v_present, 0);
        seq := p_next_seq;
    END IF;
END $$;

-- A counter of the entries that this session has read from the indexes of queue heads.
CREATE OR REPLACE FUNCTION taskmq.index_reads() RETURNS bigint LANGUAGE sql AS $$
    SELECT pg_stat_get_xact_tuples_returned('taskmq.jobs_ready'::regclass)
        + pg_stat_get_xact_tuples_returned('taskmq.jobs_delayed'::regclass)
        + pg_stat_get_xact_tuples_returned('taskmq.jobs_expiring'::regclass)
        + pg_stat_get_xact_tuples_returned('taskmq.handouts_due'::regclass)
$$;

-- The earliest visibility of a delayed job, lease end and expiry in a queue.
CREATE OR REPLACE FUNCTION taskmq.queue_deadlines(p_queue text)
RETURNS double precision[] LANGUAGE plpgsql AS $$
BEGIN
    RETURN ARRAY[
        (SELECT visible_at FROM taskmq.jobs WHERE phase = {DELAYED} AND queue = p_queue ORDER BY visible_at LIMIT 1),
        (SELECT due_at FROM taskmq.handouts WHERE queue = p_queue ORDER BY due_at LIMIT 1),
        (SELECT expires_at FROM taskmq.jobs
            WHERE phase IN ({HELD}, {WAITING}, {READY}, {DELAYED}) AND queue = p_queue AND expires_at IS NOT NULL
            ORDER BY expires_at LIMIT 1)];
END $$;

-- The same as `queue_head`, from a valid hint, which it advances. `top` is NULL if no job is ready
-- above the floors.
CREATE OR REPLACE FUNCTION taskmq.hinted_queue_head(
    p_queue text, p_now double precision, p_hint jsonb, OUT top integer, OUT deadlines double precision[]
) LANGUAGE plpgsql AS $$
DECLARE
    v_ranks bigint[] := p_hint->>'ranks';
    v_floors bigint[] := p_hint->>'floors';
    v_next_seq CONSTANT bigint := (SELECT coalesce(max(seq), 0) + 1 FROM taskmq.jobs);
    v_first record;
    v_start record;
BEGIN
    FOR v_priority IN REVERSE 9 .. -9 LOOP
        SELECT rank, seq INTO v_first FROM taskmq.jobs
        WHERE phase = {READY} AND queue = p_queue AND priority = v_priority
        AND (rank, seq) >= (v_ranks[v_priority], v_floors[v_priority]) ORDER BY rank, seq LIMIT 1;
        top := CASE WHEN FOUND THEN v_priority END;
        v_start := taskmq.scan_start(p_queue, v_priority, v_next_seq, v_first.rank, v_first.seq);
        v_ranks[v_priority] := v_start.rank;
        v_floors[v_priority] := v_start.seq;
        EXIT WHEN top IS NOT NULL;
    END LOOP;
    IF top IS NULL THEN
        RETURN;
    END IF;
    deadlines := p_hint->>'deadlines';
    IF least(deadlines[1], deadlines[2], deadlines[3]) <= p_now THEN
        deadlines := taskmq.queue_deadlines(p_queue);
    END IF;
    PERFORM taskmq.set_scan_hint(p_queue, p_hint || jsonb_build_object(
        'ranks', v_ranks::text, 'floors', v_floors::text, 'deadlines', deadlines::text));
    -- The hint may hide an earlier deadline, so the worker has to look again when it expires.
    deadlines[2] := least(deadlines[2], (p_hint->>'until')::double precision);
END $$;

-- The highest ready priority of a queue, and its `queue_deadlines`.
CREATE OR REPLACE FUNCTION taskmq.queue_head(
    p_queue text, p_now double precision, OUT top integer, OUT deadlines double precision[]
) LANGUAGE plpgsql AS $$
DECLARE
    v_hint CONSTANT jsonb := taskmq.scan_hints()->p_queue;
    v_reads bigint;
    v_rank bigint;
    v_seq bigint;
    v_start record;
    v_ranks bigint[];
    v_floors bigint[];
    v_next_seq bigint;
BEGIN
    IF p_now >= (v_hint->>'since')::double precision AND p_now < (v_hint->>'until')::double precision THEN
        SELECT * INTO top, deadlines FROM taskmq.hinted_queue_head(p_queue, p_now, v_hint);
        IF top IS NOT NULL THEN
            RETURN;
        END IF;
    END IF;
    -- One slow scan proves nothing: it may have marked the dead entries, as after a purge.
    FOR attempt IN 1 .. CASE WHEN v_hint IS NULL THEN 2 ELSE 1 END LOOP
        v_reads := taskmq.index_reads();
        SELECT priority, rank, seq INTO top, v_rank, v_seq FROM taskmq.jobs
        WHERE phase = {READY} AND queue = p_queue ORDER BY priority DESC, rank, seq LIMIT 1;
        deadlines := taskmq.queue_deadlines(p_queue);
        v_reads := taskmq.index_reads() - v_reads;
        IF v_reads < {SLOW_SCAN} THEN
            IF v_hint IS NOT NULL THEN
                PERFORM taskmq.set_scan_hint(p_queue, NULL);
            END IF;
            RETURN;
        END IF;
    END LOOP;
    v_floors := array_fill(0, ARRAY[19], ARRAY[-9]);
    v_ranks := v_floors;
    v_next_seq := (SELECT coalesce(max(seq), 0) + 1 FROM taskmq.jobs);
    FOR v_priority IN greatest(top, -9) .. 9 LOOP
        v_start := taskmq.scan_start(p_queue, v_priority, v_next_seq, CASE WHEN v_priority = top THEN v_rank END, v_seq);
        v_ranks[v_priority] := v_start.rank;
        v_floors[v_priority] := v_start.seq;
    END LOOP;
    -- A second, or longer where the full scan would otherwise take a large share of the time.
    PERFORM taskmq.set_scan_hint(p_queue, jsonb_build_object(
        'since', p_now, 'until', p_now + greatest(1, v_reads / 500000.0),
        'ranks', v_ranks::text, 'floors', v_floors::text, 'deadlines', deadlines::text));
END $$;
