-- Fast path for an idle worker that wakes up: it settles nothing, and usually reserves one job.

-- Has a row if paused workflows, dependencies, limits or fair turns require the full `exchange`.
CREATE OR REPLACE VIEW taskmq.special AS
SELECT 1 AS found
WHERE EXISTS (SELECT 1 FROM taskmq.paused_workflows)
OR EXISTS (SELECT 1 FROM taskmq.edges)
OR EXISTS (
    SELECT 1 FROM taskmq.jobs
    WHERE (limits IS NOT NULL OR rank > 0) AND phase IN ({HELD}, {WAITING}, {READY}, {DELAYED}, {RUNNING}));

-- Reserve from one queue, in a tenth of the statements of `exchange`. Falls back to `exchange` if
-- anything is overdue, paused, limited or has dependencies. If that only shows after the shared
-- lock was taken, it cannot fall back: `exchange` may need the exclusive lock, and waiting for it
-- could deadlock. It then leases nothing and tells the worker to try again at once.
CREATE OR REPLACE FUNCTION taskmq.reserve(
    p_now double precision, p_alone boolean, p_queue text, p_worker text, p_lease double precision,
    p_limit integer
) RETURNS SETOF taskmq.answer LANGUAGE plpgsql
SET plan_cache_mode = force_generic_plan SET enable_seqscan = off SET enable_bitmapscan = off
SET enable_hashjoin = off SET enable_mergejoin = off SET jit = off AS $$
DECLARE
    v_now CONSTANT double precision := coalesce(p_now, extract(epoch FROM clock_timestamp()));
    v_until CONSTANT double precision := v_now + p_lease;
    v_head record;
    v_is_plain boolean;
    v_top integer;
    v_next_due double precision;
    v_handout bigint;
    v_got integer := 0;
BEGIN
    v_head := taskmq.queue_head(p_queue, v_now);
    v_top := v_head.top;
    v_next_due := least(v_head.deadlines[1], v_head.deadlines[2]);
    v_is_plain := NOT (
        p_alone OR EXISTS (SELECT 1 FROM taskmq.special) OR EXISTS (SELECT 1 FROM taskmq.paused)
        OR coalesce(least(v_next_due, v_head.deadlines[3]) <= v_now, false)
        OR v_top IS NOT NULL AND coalesce(taskmq.scan_hints() ? p_queue, false));
    IF v_is_plain AND v_top IS NOT NULL AND p_limit > 1 THEN
        v_is_plain := NOT (taskmq.fit_batch(p_queue, NULL, p_limit, 0)).is_full;
    END IF;
    IF NOT v_is_plain OR v_top IS NOT NULL AND p_limit > 0
        AND NOT pg_try_advisory_xact_lock_shared(hashtext('taskmq'), {STORE_LOCK})
    THEN
        RETURN QUERY SELECT * FROM taskmq.exchange(
            p_now, p_alone, NULL, NULL, NULL, NULL, NULL, NULL, NULL,
            ARRAY[p_queue], NULL, NULL, p_worker, p_lease, p_limit, NULL, NULL);
        RETURN;
    END IF;
    IF v_top IS NOT NULL AND p_limit > 0 THEN
        v_handout := nextval('taskmq.handouts_id_seq');
        RETURN QUERY
            WITH leased AS (
                UPDATE taskmq.jobs SET
                    phase = {RUNNING}, state = 'RUNNING', settled_as = NULL,
                    token = greatest(token, seq << {DELIVERY_BITS}) + 1, handout = v_handout,
                    deliveries = deliveries + 1, lease_until = v_until, started_at = v_now,
                    worker = p_worker
                WHERE ctid = ANY (ARRAY(
                    SELECT ctid FROM taskmq.jobs
                    WHERE phase = {READY} AND queue = p_queue
                    AND (expires_at IS NULL OR expires_at > v_now) AND limits IS NULL AND rank = 0
                    AND NOT EXISTS (SELECT 1 FROM taskmq.special)
                    ORDER BY priority DESC, rank, seq LIMIT p_limit FOR UPDATE SKIP LOCKED))
                RETURNING seq, id, queue, priority, token, attempt, deliveries, reclaims, yields,
                    parked_at, envelope
            ), listed AS (
                INSERT INTO taskmq.handouts (id, due_at, held, queue, worker, seqs)
                SELECT v_handout, v_until, count(*), p_queue, p_worker, array_agg(seq)
                FROM leased HAVING count(*) > 0
            )
            SELECT 'job', id, queue, priority::integer, token, attempt, deliveries, reclaims, yields,
                parked_at, envelope, NULL
            FROM leased ORDER BY priority DESC, seq;
        GET DIAGNOSTICS v_got = ROW_COUNT;
        IF v_got > 0 THEN
            PERFORM taskmq.announce('r', ARRAY[p_queue], NULL);
            v_next_due := least(v_next_due, v_until);
        ELSIF EXISTS (SELECT 1 FROM taskmq.special) THEN
            v_next_due := v_now;
        END IF;
        v_top := CASE WHEN v_got = p_limit THEN (
            SELECT priority FROM taskmq.jobs WHERE phase = {READY} AND queue = p_queue
            ORDER BY priority DESC LIMIT 1) END;
    END IF;
    RETURN NEXT ('head', NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL,
        json_build_object('next_due_at', v_next_due, 'waiting_priority', v_top, 'lease_until', v_until)::text
    )::taskmq.answer;
END $$;
