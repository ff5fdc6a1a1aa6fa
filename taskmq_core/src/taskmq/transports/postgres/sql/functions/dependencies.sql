-- Update dependents when jobs end. A job is "lost" if it ended without success or was deleted.
--
-- A transaction locks dependents in store order and decides in a later statement, which sees what
-- others committed meanwhile. So two members of a fan-in can be settled concurrently. Steps that
-- reach indirect dependents take the exclusive lock.
--
-- The INOUT parameters accumulate the caller's follow-up work: `queues` and `ended` jobs to
-- announce, and `lanes` to refill.

-- The dependencies of some jobs. The primary key also has the child; the order and the condition on
-- `met`, which is always true, rule out a full scan of it.
CREATE OR REPLACE FUNCTION taskmq.edges_of(p_children bigint[])
RETURNS SETOF taskmq.edges LANGUAGE sql STABLE AS $$
    SELECT * FROM taskmq.edges WHERE child = ANY (p_children) AND met >= {EDGE_UNMET} ORDER BY child OFFSET 0
$$;

-- Delete the edges of finished jobs, and the stored inputs that no other job needs.
CREATE OR REPLACE FUNCTION taskmq.delete_inputs(p_children bigint[]) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    v_parents text[];
BEGIN
    IF NOT EXISTS (SELECT 1 FROM taskmq.edges) THEN
        RETURN;
    END IF;
    IF NOT EXISTS (SELECT 1 FROM taskmq.inputs) AND NOT EXISTS (SELECT 1 FROM taskmq.losses) THEN
        DELETE FROM taskmq.edges WHERE child = ANY (p_children);
        RETURN;
    END IF;
    WITH gone AS (DELETE FROM taskmq.edges WHERE child = ANY (p_children) RETURNING parent)
    SELECT array_agg(DISTINCT parent) INTO v_parents FROM gone;
    IF v_parents IS NULL THEN
        RETURN;
    END IF;
    DELETE FROM taskmq.inputs
    WHERE parent = ANY (v_parents)
    AND NOT EXISTS (SELECT 1 FROM taskmq.edges WHERE edges.parent = inputs.parent OFFSET 0);
    DELETE FROM taskmq.losses
    WHERE parent = ANY (v_parents)
    AND NOT EXISTS (SELECT 1 FROM taskmq.edges WHERE edges.parent = losses.parent OFFSET 0);
END $$;

-- A job's result: from its row if that still has it, otherwise from `inputs`.
CREATE OR REPLACE FUNCTION taskmq.result_of(p_parent text, OUT codec text, OUT data bytea)
LANGUAGE plpgsql AS $$
BEGIN
    SELECT result_codec, result INTO codec, data FROM taskmq.jobs
    WHERE id = p_parent AND result_codec IS NOT NULL;
    IF NOT FOUND THEN
        SELECT inputs.codec, inputs.data INTO codec, data FROM taskmq.inputs
        WHERE inputs.parent = p_parent;
    END IF;
END $$;

-- Decrement the pending count of waiting or skipped jobs, once for each occurrence in `p_children`,
-- and queue those that reach 0. Jobs that reach 0 but have delegated or have `run_if = 'failed'`
-- are returned in `undecided`.
CREATE OR REPLACE FUNCTION taskmq.count_down(
    p_children bigint[], p_now double precision, INOUT queues text[], OUT undecided bigint[]
) LANGUAGE plpgsql AS $$
DECLARE
    v_queues text[];
BEGIN
    PERFORM 1 FROM taskmq.jobs WHERE seq = ANY (p_children) ORDER BY seq FOR UPDATE;
    WITH moved AS (
        UPDATE taskmq.jobs SET
            pending = pending - number,
            state = CASE WHEN phase = {WAITING} AND pending = number AND run_if IS DISTINCT FROM 'failed'
                    AND delegated_to IS NULL THEN 'QUEUED' ELSE state END,
            phase = CASE WHEN phase <> {WAITING} OR pending <> number OR run_if = 'failed'
                    OR delegated_to IS NOT NULL THEN phase
                    WHEN visible_at > p_now THEN {DELAYED} ELSE {READY} END,
            visible_at = CASE WHEN phase <> {WAITING} OR pending <> number OR run_if = 'failed'
                         OR delegated_to IS NOT NULL THEN visible_at
                         ELSE greatest(visible_at, p_now) END
        FROM (
            SELECT child, count(*)::integer AS number FROM unnest(p_children) AS c (child) GROUP BY child
        ) AS fed
        WHERE seq = ANY (ARRAY[fed.child]) AND state IN ('WAITING', 'SKIPPED')
        RETURNING jobs.seq, jobs.queue, jobs.phase, jobs.pending
    )
    SELECT array_agg(DISTINCT queue) FILTER (WHERE phase <> {WAITING}), array_agg(seq) FILTER (WHERE phase = {WAITING})
    INTO v_queues, undecided FROM moved WHERE pending = 0;
    queues := queues || v_queues;
END $$;

-- Mark the edges from these succeeded jobs as met, and queue dependents with nothing left to wait
-- for. Jobs that delegated to them succeed too, and the loop continues with those.
CREATE OR REPLACE FUNCTION taskmq.propagate_success(
    p_parents text[], p_now double precision, INOUT queues text[], INOUT ended text[]
) LANGUAGE plpgsql AS $$
DECLARE
    v_parents text[] := p_parents;
    v_children bigint[];
    v_undecided bigint[];
    v_unneeded text[];
    v_queues text[];
    v_forwarded bigint[];
    v_without_ttl bigint[];
BEGIN
    WHILE v_parents IS NOT NULL LOOP
        WITH met AS (
            UPDATE taskmq.edges SET met = {EDGE_MET} WHERE parent = ANY (v_parents) AND met = {EDGE_UNMET}
            RETURNING child
        )
        SELECT array_agg(child) INTO v_children FROM met;
        EXIT WHEN v_children IS NULL;
        SELECT * INTO queues, v_undecided FROM taskmq.count_down(v_children, p_now, queues);
        EXIT WHEN v_undecided IS NULL;
        WITH skipped AS (
            UPDATE taskmq.jobs SET
                phase = {FINISHED}, state = 'SKIPPED', finished_at = p_now, purge_at = p_now + result_ttl
            WHERE seq = ANY (v_undecided) AND run_if = 'failed'
            AND NOT EXISTS (SELECT 1 FROM taskmq.edges_of(ARRAY[jobs.seq]) WHERE met = {EDGE_LOST} OFFSET 0)
            RETURNING id
        )
        SELECT array_agg(id) INTO v_unneeded FROM skipped;
        queues := queues || taskmq.queue_met(v_undecided, p_now);
        SELECT array_agg(seq), array_agg(id), array_agg(seq) FILTER (WHERE result_ttl <= 0)
        INTO v_forwarded, v_parents, v_without_ttl
        FROM taskmq.jobs WHERE seq = ANY (v_undecided) AND delegated_to IS NOT NULL AND phase + 0 = {WAITING};
        IF v_forwarded IS NOT NULL THEN
            PERFORM taskmq.require_exclusive_lock();
            UPDATE taskmq.jobs SET
                phase = {FINISHED}, state = 'SUCCEEDED', finished_at = p_now,
                failure = NULL, envelope = '',
                result_codec = CASE WHEN keep_result THEN (taskmq.result_of(delegated_to)).codec END,
                result = CASE WHEN keep_result THEN (taskmq.result_of(delegated_to)).data END
            WHERE seq = ANY (v_forwarded);
            INSERT INTO taskmq.inputs (parent, codec, data)
            SELECT jobs.id, input.codec, input.data
            FROM taskmq.jobs, LATERAL taskmq.result_of(jobs.delegated_to) AS input
            WHERE jobs.seq = ANY (v_forwarded) AND input.codec IS NOT NULL
            AND EXISTS (SELECT 1 FROM taskmq.edges WHERE edges.parent = jobs.id AND met = {EDGE_UNMET} OFFSET 0)
            ON CONFLICT (parent) DO NOTHING;
            ended := ended || v_parents;
            INSERT INTO taskmq.finished (due_at, seqs)
            SELECT p_now + result_ttl, array_agg(seq) FROM taskmq.jobs
            WHERE seq = ANY (v_forwarded) AND result_ttl > 0 GROUP BY result_ttl;
            PERFORM taskmq.delete_inputs(v_forwarded);
            IF v_without_ttl IS NOT NULL THEN
                PERFORM taskmq.remove(v_without_ttl);
            END IF;
        END IF;
        IF v_unneeded IS NOT NULL THEN
            SELECT * INTO queues, ended
            FROM taskmq.propagate_failure(v_unneeded, p_now, queues, ended || v_unneeded);
        END IF;
    END LOOP;
END $$;

-- Queue the given jobs that are still waiting, have no pending dependencies and have not delegated.
-- Returns their queues.
CREATE OR REPLACE FUNCTION taskmq.queue_met(p_children bigint[], p_now double precision)
RETURNS text[] LANGUAGE sql AS $$
    WITH moved AS (
        UPDATE taskmq.jobs SET
            state = 'QUEUED',
            phase = CASE WHEN visible_at > p_now THEN {DELAYED} ELSE {READY} END,
            visible_at = greatest(visible_at, p_now)
        WHERE seq = ANY (p_children) AND phase + 0 = {WAITING} AND pending = 0 AND delegated_to IS NULL
        RETURNING queue
    )
    SELECT array_agg(DISTINCT queue) FROM moved
$$;

-- Skip the direct and indirect dependents of lost jobs, and update dependents that run anyway
-- (`run_if`). It loops because each statement also sees dependents that were stored meanwhile.
CREATE OR REPLACE FUNCTION taskmq.propagate_failure(
    p_lost text[], p_now double precision, INOUT queues text[], INOUT ended text[]
) LANGUAGE plpgsql AS $$
DECLARE
    v_lost text[] := p_lost;
    v_new text[] := p_lost;
    v_children bigint[];
    v_parents text[];
    v_undecided bigint[];
BEGIN
    IF NOT EXISTS (SELECT 1 FROM taskmq.edges WHERE parent = ANY (p_lost) AND met = {EDGE_UNMET}) THEN
        RETURN;
    END IF;
    LOOP
        v_children := ARRAY(
            WITH RECURSIVE lost (id, seq) AS (
                SELECT id COLLATE "C", NULL::bigint FROM unnest(v_new) AS given (id)
                UNION
                SELECT child.id, child.seq
                FROM lost
                CROSS JOIN LATERAL (
                    SELECT edges.child FROM taskmq.edges
                    WHERE edges.parent = lost.id AND edges.met = {EDGE_UNMET} OFFSET 0
                ) AS edge
                JOIN taskmq.jobs AS child ON child.seq = ANY (ARRAY[edge.child])
                    AND child.state = 'WAITING' AND child.run_if IS NULL
            )
            SELECT seq FROM lost WHERE seq IS NOT NULL
        );
        EXIT WHEN cardinality(v_children) = 0;
        WITH skipped AS (
            UPDATE taskmq.jobs SET
                phase = {FINISHED}, state = 'SKIPPED', finished_at = p_now, purge_at = p_now + result_ttl
            WHERE seq = ANY (v_children) AND phase + 0 = {WAITING}
            RETURNING id
        )
        SELECT array_agg(id) INTO v_new FROM skipped;
        EXIT WHEN v_new IS NULL;
        v_lost := v_lost || v_new;
        ended := ended || v_new;
    END LOOP;
    WITH met AS (
        UPDATE taskmq.edges SET met = {EDGE_LOST}
        WHERE parent = ANY (v_lost) AND met = {EDGE_UNMET}
        AND EXISTS (
            SELECT 1 FROM taskmq.jobs
            WHERE seq = edges.child AND state = 'WAITING' AND run_if IS NOT NULL OFFSET 0
        )
        RETURNING child, parent
    )
    SELECT array_agg(child), array_agg(DISTINCT parent) INTO v_children, v_parents FROM met;
    IF v_children IS NULL THEN
        RETURN;
    END IF;
    INSERT INTO taskmq.losses (parent, data)
    SELECT id, json_build_object(
        'state', CASE WHEN phase IN ({DEAD}, {FINISHED}) THEN state ELSE 'UNKNOWN' END,
        'reason', coalesce(dead_reason, ''), 'failure', failure::json
    )::text
    FROM taskmq.jobs WHERE id = ANY (v_parents)
    ON CONFLICT (parent) DO UPDATE SET data = excluded.data;
    SELECT * INTO queues, v_undecided FROM taskmq.count_down(v_children, p_now, queues);
    queues := queues || taskmq.queue_met(v_undecided, p_now);
END $$;

-- Update the dependents of lost jobs, and revoke the rest of fail-fast workflows.
-- `p_in_caller_transaction`: do not take the exclusive lock, which would be held until the caller
-- commits.
CREATE OR REPLACE FUNCTION taskmq.handle_lost_jobs(
    p_lost text[], p_now double precision, INOUT queues text[], INOUT ended text[],
    INOUT lanes taskmq.lane[], p_in_caller_transaction boolean DEFAULT false
) LANGUAGE plpgsql AS $$
DECLARE
    v_workflows text[];
    v_members text[];
BEGIN
    IF EXISTS (SELECT 1 FROM taskmq.edges WHERE parent = ANY (p_lost) AND met = {EDGE_UNMET}) THEN
        IF NOT p_in_caller_transaction THEN
            PERFORM taskmq.require_exclusive_lock();
        END IF;
        SELECT * INTO queues, ended FROM taskmq.propagate_failure(p_lost, p_now, queues, ended);
    END IF;
    SELECT array_agg(DISTINCT workflow) INTO v_workflows FROM taskmq.jobs
    WHERE id = ANY (p_lost) AND fail_fast AND workflow IS NOT NULL AND state IN ('FAILED', 'EXPIRED');
    IF v_workflows IS NULL THEN
        RETURN;
    END IF;
    IF NOT p_in_caller_transaction THEN
        PERFORM taskmq.require_exclusive_lock();
    END IF;
    v_members := ARRAY(
        SELECT job.id
        FROM taskmq.members
        CROSS JOIN LATERAL (
            SELECT id, phase, state, run_if FROM taskmq.jobs WHERE jobs.seq = members.seq OFFSET 0
        ) AS job
        WHERE members.workflow = ANY (v_workflows) AND job.phase IN ({HELD}, {WAITING}, {READY}, {DELAYED}, {RUNNING})
        AND job.state <> 'SUCCEEDED' AND job.run_if IS NULL
    );
    IF cardinality(v_members) > 0 THEN
        SELECT i.queues, i.ended, i.lanes INTO queues, ended, lanes
        FROM taskmq.revoke_jobs(p_now, v_members, 1, 'workflow', queues, ended, lanes) AS i;
    END IF;
END $$;

-- Revoke unstarted jobs, and ask running jobs to stop. `open` has the ids that were unfinished.
CREATE OR REPLACE FUNCTION taskmq.revoke_jobs(
    p_now double precision, p_ids text[], p_how integer, p_by text, INOUT queues text[],
    INOUT ended text[], INOUT lanes taskmq.lane[], OUT open text[]
) LANGUAGE plpgsql AS $$
DECLARE
    r record;
    v_running bigint[] := '{}';
    v_others bigint[] := '{}';
    v_ids text[] := '{}';
BEGIN
    open := '{}';
    FOR r IN
        SELECT seq, id, phase, limits, queue, priority FROM taskmq.jobs
        WHERE id = ANY (p_ids) AND phase NOT IN ({DEAD}, {FINISHED}) AND state <> 'SUCCEEDED'
        ORDER BY seq + 0 FOR UPDATE
    LOOP
        open := open || r.id;
        IF r.phase = {RUNNING} THEN
            v_running := v_running || r.seq;
            CONTINUE;
        END IF;
        v_others := v_others || r.seq;
        v_ids := v_ids || r.id;
        IF r.limits IS NOT NULL AND r.phase <> {WAITING} THEN
            lanes := lanes || taskmq.lanes_to_refill(r.limits, r.queue, r.priority);
        END IF;
    END LOOP;
    IF cardinality(v_running) > 0 THEN
        UPDATE taskmq.jobs SET
            cancel_requested = greatest(cancel_requested, p_how),
            revoked_by = CASE WHEN revoked_at IS NULL THEN p_by ELSE revoked_by END,
            revoked_at = coalesce(revoked_at, p_now)
        WHERE seq = ANY (v_running);
    END IF;
    IF cardinality(v_others) > 0 THEN
        UPDATE taskmq.jobs SET
            phase = {FINISHED}, state = 'REVOKED', finished_at = p_now, purge_at = p_now + result_ttl,
            gate = NULL, parked_reason = NULL, parked_at = NULL, park_until = NULL,
            revoked_by = CASE WHEN revoked_at IS NULL THEN p_by ELSE revoked_by END,
            revoked_at = coalesce(revoked_at, p_now)
        WHERE seq = ANY (v_others);
        PERFORM taskmq.refund_turns(v_others);
        SELECT * INTO queues, ended FROM taskmq.propagate_failure(v_ids, p_now, queues, ended || v_ids);
    END IF;
END $$;

-- The jobs that became queued because these jobs ended in this transaction; at most 1000.
CREATE OR REPLACE FUNCTION taskmq.readied(p_ended text[], p_now double precision)
RETURNS json LANGUAGE plpgsql AS $$
BEGIN
    IF NOT EXISTS (SELECT 1 FROM taskmq.edges) THEN
        RETURN NULL;
    END IF;
    RETURN (
        SELECT json_agg(json_build_array(id, queue, priority, visible_at))
        FROM (
            SELECT id, queue, priority, visible_at FROM taskmq.jobs
            WHERE seq = ANY (ARRAY(
                SELECT child FROM taskmq.edges WHERE parent = ANY (p_ended) AND met > {EDGE_UNMET}
            ))
            AND phase IN ({READY}, {DELAYED}) AND visible_at >= p_now
            LIMIT 1000
        ) AS found
    );
END $$;

-- After dead letters are replayed, their dependents wait for them again, including those that were
-- skipped because of them.
CREATE OR REPLACE FUNCTION taskmq.restore_dependents(p_replayed text[]) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    v_level text[] := p_replayed;
BEGIN
    WHILE v_level IS NOT NULL LOOP
        WITH awaited AS (
            UPDATE taskmq.edges SET met = {EDGE_UNMET}
            WHERE parent = ANY (v_level) AND met = {EDGE_LOST}
            AND EXISTS (SELECT 1 FROM taskmq.jobs WHERE seq = edges.child AND state = 'WAITING' OFFSET 0)
            RETURNING child
        )
        UPDATE taskmq.jobs SET pending = pending + number
        FROM (SELECT child, count(*) AS number FROM awaited GROUP BY child) AS counted
        WHERE seq = ANY (ARRAY[child]);
        WITH restored AS (
            UPDATE taskmq.jobs SET phase = {WAITING}, state = 'WAITING', finished_at = NULL, purge_at = NULL
            WHERE phase = {FINISHED} AND state = 'SKIPPED' AND run_if IS NULL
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
            RETURNING id
        )
        SELECT array_agg(id) INTO v_level FROM restored;
    END LOOP;
END $$;
