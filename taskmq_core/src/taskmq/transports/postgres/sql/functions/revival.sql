-- Make finished jobs unfinished again: replay dead letters, and revive other lost jobs.

-- Prepare a job's row for another run. `p_new` describes its new envelope in `p_blob`, or is NULL.
CREATE OR REPLACE FUNCTION taskmq.reopen_job(r taskmq.jobs, p_new jsonb, p_blob bytea)
RETURNS taskmq.jobs LANGUAGE plpgsql AS $$
BEGIN
    IF p_new IS NOT NULL THEN
        r := taskmq.replace_envelope(r, p_new::json, substring(
            p_blob FROM (p_new->>'start')::integer + 1 FOR (p_new->>'length')::integer));
    END IF;
    r.finished_at := NULL;
    r.purge_at := NULL;
    r.cancel_requested := 0;
    r.revoked_by := NULL;
    r.revoked_at := NULL;
    IF r.delegated_to IS NOT NULL THEN
        r.expires_at := NULL;
        RETURN r;
    END IF;
    r.attempt := 1;
    r.deliveries := 0;
    r.reclaims := 0;
    r.yields := 0;
    r.started_at := NULL;
    r.worker := NULL;
    r.failure := NULL;
    r.dead_reason := NULL;
    RETURN r;
END $$;

-- Take the exclusive lock, and finish deferred work: it may be the rest of the failure that is being
-- undone. Returns the time.
CREATE OR REPLACE FUNCTION taskmq.begin_reopening(p_now double precision) RETURNS double precision LANGUAGE plpgsql AS $$
BEGIN
    PERFORM taskmq.lock_store(true);
    p_now := coalesce(p_now, extract(epoch FROM clock_timestamp()));
    WHILE taskmq.has_deferred_work(p_now) LOOP
        PERFORM taskmq.run_deferred_slice(p_now);
    END LOOP;
    RETURN p_now;
END $$;

-- Requeue dead letters. `p_new` has replacement envelopes by job id. Returns the replayed ids.
CREATE OR REPLACE FUNCTION taskmq.replay(
    p_now double precision, p_ids text[], p_new json, p_blob bytea
) RETURNS text[] LANGUAGE plpgsql
SET plan_cache_mode = force_generic_plan SET enable_seqscan = off SET enable_bitmapscan = off
SET enable_hashjoin = off SET enable_mergejoin = off SET jit = off AS $$
DECLARE
    v_new CONSTANT jsonb := p_new;
    r taskmq.jobs;
    v_replayed text[] := '{}';
    v_order_gates text[] := '{}';
    v_queues text[] := '{}';
BEGIN
    p_now := taskmq.begin_reopening(p_now);
    FOR r IN
        SELECT * FROM taskmq.jobs WHERE id = ANY (p_ids) AND phase + 0 = {DEAD} ORDER BY seq + 0 FOR NO KEY UPDATE
    LOOP
        IF taskmq.is_ordered(r.limits) THEN
            v_order_gates := v_order_gates || taskmq.order_gate(r.limits);
        END IF;
        r := taskmq.reopen_job(taskmq.add_history(r, 'replay', p_now, '""'), v_new->r.id, p_blob);
        r := taskmq.requeue_job(r, 'QUEUED', p_now, p_now);
        PERFORM taskmq.save(r);
        v_replayed := v_replayed || r.id;
        v_queues := v_queues || r.queue;
    END LOOP;
    IF cardinality(v_replayed) > 0 THEN
        PERFORM taskmq.restore_dependents(v_replayed);
        PERFORM taskmq.release_and_announce(v_order_gates);
        PERFORM taskmq.announce('w', v_queues, NULL);
    END IF;
    RETURN v_replayed;
END $$;

-- Each of these jobs that has dependencies whose success has not reached it, with those.
CREATE OR REPLACE FUNCTION taskmq.unmet(p_ids text[]) RETURNS TABLE (job text, parents text[]) LANGUAGE sql
SET plan_cache_mode = force_generic_plan SET enable_seqscan = off SET enable_bitmapscan = off SET jit = off AS $$
    SELECT id, ARRAY(SELECT parent FROM taskmq.edges_of(ARRAY[jobs.seq]) WHERE met <> {EDGE_MET})
    FROM taskmq.jobs WHERE id = ANY (p_ids) AND dependencies > 0
$$;

-- See taskmq.transport.revival. The arguments are those of `replay`. Returns the revived ids.
CREATE OR REPLACE FUNCTION taskmq.revive(
    p_now double precision, p_ids text[], p_new json, p_blob bytea
) RETURNS text[] LANGUAGE plpgsql
SET plan_cache_mode = force_generic_plan SET enable_seqscan = off SET enable_bitmapscan = off
SET enable_hashjoin = off SET enable_mergejoin = off SET jit = off AS $$
DECLARE
    v_new CONSTANT jsonb := p_new;
    r taskmq.jobs;
    v_revived text[] := '{}';
    v_seqs bigint[] := '{}';
    v_succeeded text[];
    v_queues text[] := '{}';
    v_ended text[] := '{}';
BEGIN
    p_now := taskmq.begin_reopening(p_now);
    FOR r IN
        SELECT * FROM taskmq.jobs WHERE id = ANY (p_ids) AND state IN ('FAILED', 'EXPIRED', 'REVOKED', 'SKIPPED')
        ORDER BY seq + 0 FOR NO KEY UPDATE
    LOOP
        IF r.state = 'FAILED' THEN
            r := taskmq.add_history(r, 'replay', p_now, '""');
        END IF;
        IF r.delegated_to IS NULL THEN  -- an `eta` still holds, but not the delay of a retry
            r.visible_at := CASE WHEN r.deliveries > 0 THEN p_now ELSE greatest(r.visible_at, p_now) END;
        END IF;
        r := taskmq.reopen_job(r, v_new->r.id, p_blob);
        r.phase := {WAITING};
        r.state := 'WAITING';
        PERFORM taskmq.save(r);
        v_revived := v_revived || r.id;
        v_seqs := v_seqs || r.seq;
        IF r.expires_at IS NOT NULL THEN  -- the workers have a new deadline
            v_queues := v_queues || r.queue;
        END IF;
    END LOOP;
    IF cardinality(v_seqs) = 0 THEN
        RETURN v_revived;
    END IF;
    UPDATE taskmq.edges SET met = {EDGE_UNMET} WHERE child = ANY (v_seqs) AND met = {EDGE_LOST};
    -- `count_down_and_go_on` takes the extra one off.
    UPDATE taskmq.jobs SET pending = 1 + (SELECT count(*) FROM taskmq.edges_of(ARRAY[jobs.seq]) WHERE met = {EDGE_UNMET})
    WHERE seq = ANY (v_seqs);
    PERFORM taskmq.drop_notes(v_seqs);
    PERFORM taskmq.restore_dependents(v_revived);
    SELECT array_agg(DISTINCT parent) INTO v_succeeded FROM taskmq.edges_of(v_seqs)
    WHERE met = {EDGE_UNMET} AND (SELECT state FROM taskmq.jobs WHERE id = parent) = 'SUCCEEDED';
    SELECT * INTO v_queues, v_ended
    FROM taskmq.count_down_and_go_on(v_seqs || taskmq.mark_met(v_succeeded), p_now, v_queues, v_ended);
    PERFORM taskmq.reorder(v_seqs);
    PERFORM taskmq.announce('w', v_queues, v_ended);
    RETURN v_revived;
END $$;

-- After jobs are replayed or revived, their dependents wait for them again, including those that were
-- skipped because of them.
CREATE OR REPLACE FUNCTION taskmq.restore_dependents(p_replayed text[]) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    v_level text[] := p_replayed;
    v_seqs bigint[];
BEGIN
    LOOP
        WITH awaited AS (
            UPDATE taskmq.edges SET met = {EDGE_UNMET}
            WHERE parent = ANY (v_level) AND met = {EDGE_LOST}
            AND EXISTS (SELECT 1 FROM taskmq.jobs WHERE seq = edges.child AND state = 'WAITING' OFFSET 0)
            RETURNING child
        )
        UPDATE taskmq.jobs SET pending = pending + number
        FROM (SELECT child, count(*) AS number FROM awaited GROUP BY child) AS counted
        WHERE seq = ANY (ARRAY[child]);
        WITH RECURSIVE restorable (seq, id) AS (
            SELECT seq, id FROM taskmq.jobs
            WHERE state = 'SKIPPED' AND run_if IS NULL
            AND seq = ANY (ARRAY(
                SELECT child FROM taskmq.edges WHERE met = {EDGE_UNMET} AND parent = ANY (v_level)
            ))
            AND NOT EXISTS (
                SELECT 1
                FROM taskmq.edges_of(ARRAY[jobs.seq]) AS other
                LEFT JOIN taskmq.jobs AS parent ON parent.id = ANY (ARRAY[other.parent])
                WHERE other.met = {EDGE_UNMET}
                AND (parent.id IS NULL OR parent.state IN ('FAILED', 'EXPIRED', 'REVOKED', 'SKIPPED'))
                OFFSET 0
            )
            UNION
            SELECT child.seq, child.id  -- a chain takes one round
            FROM restorable
            CROSS JOIN LATERAL (
                SELECT child FROM taskmq.edges WHERE parent = restorable.id AND met = {EDGE_UNMET} OFFSET 0
            ) AS edge
            JOIN taskmq.jobs AS child ON child.seq = ANY (ARRAY[edge.child])
                AND child.state = 'SKIPPED' AND child.run_if IS NULL AND child.dependencies = 1
        ), restored AS (
            UPDATE taskmq.jobs SET phase = {WAITING}, state = 'WAITING', finished_at = NULL, purge_at = NULL
            WHERE seq = ANY (ARRAY(SELECT seq FROM restorable))
            RETURNING id, seq
        )
        SELECT array_agg(id), array_agg(seq) INTO v_level, v_seqs FROM restored;
        EXIT WHEN v_level IS NULL;
        PERFORM taskmq.reorder(v_seqs);
        PERFORM taskmq.drop_notes(v_seqs);
    END LOOP;
END $$;
