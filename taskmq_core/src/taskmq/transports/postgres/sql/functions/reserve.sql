-- Fast path for an idle worker that wakes up: it settles nothing, and usually reserves one job.

-- Reserve from one queue, in a tenth of the statements of `exchange`. It calls `exchange` instead if
-- there is more to do than to lease plain jobs.
CREATE OR REPLACE FUNCTION taskmq.reserve(
    p_now double precision, p_alone boolean, p_queue text, p_worker text, p_lease double precision,
    p_limit integer
) RETURNS SETOF taskmq.answer LANGUAGE plpgsql
SET plan_cache_mode = force_generic_plan SET enable_seqscan = off SET enable_bitmapscan = off
SET enable_hashjoin = off SET enable_mergejoin = off SET jit = off AS $$
DECLARE
    v_now CONSTANT double precision := coalesce(p_now, extract(epoch FROM clock_timestamp()));
    v_lease_until CONSTANT double precision := v_now + p_lease;
    v_head record;
    v_top integer;  -- the highest priority of a ready job
    v_next_due double precision;
    v_will_lease boolean;
    v_needs_exchange boolean;
    v_handout bigint;
    v_count integer;
BEGIN
    v_head := taskmq.queue_head(p_queue, v_now);
    v_top := v_head.top;
    v_next_due := least(v_head.deadlines[1], v_head.deadlines[2], taskmq.next_deferred_at());
    v_will_lease := v_top IS NOT NULL AND p_limit > 0;

    -- Something is overdue, or the queue is paused.
    v_needs_exchange := p_alone OR coalesce(least(v_next_due, v_head.deadlines[3]) <= v_now, false)
        OR v_top IS NOT NULL AND EXISTS (SELECT 1 FROM taskmq.paused);
    -- The jobs have to be chosen with care. The lock comes last: `exchange` may need it exclusive, and two
    -- transactions that share it and wait for that would deadlock.
    IF v_will_lease AND NOT v_needs_exchange THEN
        v_needs_exchange := coalesce(taskmq.scan_hints() ? p_queue, false)
            OR taskmq.is_strict()
            OR EXISTS (SELECT 1 FROM taskmq.paused_workflows)
            OR p_limit > 1 AND (taskmq.fit_batch(p_queue, NULL, p_limit, 0)).is_full;
        IF NOT v_needs_exchange THEN
            v_needs_exchange := NOT pg_try_advisory_xact_lock_shared(hashtext('taskmq'), {STORE_LOCK});
        END IF;
    END IF;
    IF v_needs_exchange THEN
        RETURN QUERY SELECT * FROM taskmq.exchange(
            p_now, p_alone, NULL, NULL, NULL, NULL, NULL, NULL, NULL,
            ARRAY[p_queue], NULL, NULL, p_worker, p_lease, p_limit, NULL, NULL);
        RETURN;
    END IF;

    IF v_will_lease THEN
        -- `claim` skips jobs with limits and of paused workflows, which may have come since the checks.
        v_handout := nextval('taskmq.handouts_id_seq');
        RETURN QUERY SELECT * FROM taskmq.claim(
            p_queue, NULL, p_limit, v_now, v_lease_until, p_worker, v_handout,
            (SELECT array_agg(workflow) FROM taskmq.paused_workflows), true, '{}');
        GET DIAGNOSTICS v_count = ROW_COUNT;
        IF v_count > 0 THEN
            IF EXISTS (SELECT 1 FROM taskmq.edges) THEN
                RETURN QUERY SELECT * FROM taskmq.inputs_of(ARRAY[v_handout]);
            END IF;
            PERFORM taskmq.notify_listeners('r', ARRAY[p_queue], NULL);
            v_next_due := least(v_next_due, v_lease_until);
        END IF;
        v_top := (SELECT priority FROM taskmq.jobs WHERE phase = {READY} AND queue = p_queue ORDER BY priority DESC LIMIT 1);
        IF v_count < p_limit AND v_top IS NOT NULL THEN  -- a job was skipped
            v_top := NULL;
            v_next_due := least(v_next_due, v_now + {LOCKED_JOB_PAUSE});
        END IF;
    END IF;
    RETURN NEXT taskmq.summary_row(json_build_object(
        'next_due_at', v_next_due, 'waiting_priority', v_top, 'lease_until', v_lease_until));
END $$;
