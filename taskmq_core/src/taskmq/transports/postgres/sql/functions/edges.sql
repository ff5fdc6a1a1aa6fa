-- Store the dependencies of a batch. `p_children` (positions in the batch) and `p_parents` (ids) are
-- parallel arrays. `p_ids` is NULL for the jobs that will not be stored.

-- The dependencies that are not stored with the batch; NULL if there are none.
CREATE OR REPLACE FUNCTION taskmq.parents_outside(p_ids text[], p_children integer[], p_parents text[])
RETURNS text[] LANGUAGE plpgsql AS $$
DECLARE
    v_is_new CONSTANT boolean[] := ARRAY(SELECT id IS NOT NULL FROM unnest(p_ids) AS id);
BEGIN
    RETURN (SELECT array_agg(parent) FROM (
        SELECT parent FROM unnest(p_children, p_parents) AS edge (child, parent) WHERE v_is_new[child]
        EXCEPT SELECT unnest(p_ids)
    ) AS outside);
END $$;

-- Check that these dependencies exist (TQ002), and keep them from ending before the batch is stored. A
-- caller's transaction only keeps the results of those that have succeeded.
CREATE OR REPLACE FUNCTION taskmq.lock_parents(
    p_stored text[], p_ids text[], p_children integer[], p_parents text[], p_in_transaction boolean
) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    v_missing text[];
BEGIN
    IF p_in_transaction THEN
        PERFORM taskmq.lock_jobs(
            ARRAY(SELECT id FROM taskmq.jobs WHERE id = ANY (p_stored) AND state = 'SUCCEEDED'), 'KEY SHARE');
    ELSE
        PERFORM taskmq.lock_jobs(p_stored, 'SHARE');
    END IF;
    SELECT array_agg(parent) INTO v_missing FROM unnest(p_stored) AS parent
    WHERE NOT EXISTS (SELECT 1 FROM taskmq.jobs WHERE id = parent OFFSET 0);
    IF v_missing IS NULL THEN
        RETURN;
    END IF;
    FOR n IN 1 .. cardinality(p_children) LOOP
        IF p_ids[p_children[n]] IS NOT NULL AND p_parents[n] = ANY (v_missing) THEN
            RAISE EXCEPTION 'taskmq: unknown dependency' USING ERRCODE = 'TQ002',
                DETAIL = json_build_array(p_ids[p_children[n]], p_parents[n])::text;
        END IF;
    END LOOP;
END $$;

-- Insert the edges, and make the new jobs wait. `p_seqs` has their `seq` by position, or 0.
CREATE OR REPLACE FUNCTION taskmq.link_dependencies(
    p_now double precision, p_seqs bigint[], p_children integer[], p_parents text[], p_stored text[],
    p_in_transaction boolean, INOUT queues text[], INOUT ended text[]
) LANGUAGE plpgsql AS $$
DECLARE
    v_skipped text[];  -- error handlers whose dependencies have all succeeded
    v_lost text[];
BEGIN
    WITH added AS (
        INSERT INTO taskmq.edges (parent, child, met)
        SELECT parent, p_seqs[place], CASE WHEN p_stored IS NOT NULL AND 'SUCCEEDED' = (
            SELECT state FROM taskmq.jobs WHERE jobs.id = parent) THEN {EDGE_MET} ELSE {EDGE_UNMET} END
        FROM unnest(p_children, p_parents) AS edge (place, parent) WHERE p_seqs[place] > 0
        RETURNING child, met
    ), counted AS (
        SELECT child, count(*) AS number, count(*) FILTER (WHERE met = {EDGE_UNMET}) AS unmet
        FROM added GROUP BY child
    ), waiting AS (
        UPDATE taskmq.jobs SET
            dependencies = number, pending = unmet,
            phase = CASE WHEN unmet > 0 THEN {WAITING} WHEN run_if = 'failed' THEN {FINISHED} ELSE phase END,
            state = CASE WHEN unmet > 0 THEN 'WAITING' WHEN run_if = 'failed' THEN 'SKIPPED' ELSE state END,
            purge_at = CASE WHEN unmet = 0 AND run_if = 'failed' THEN p_now + result_ttl END,
            finished_at = CASE WHEN unmet = 0 AND run_if = 'failed' THEN p_now END
        FROM counted WHERE seq = ANY (ARRAY[child])
        RETURNING id, phase
    )
    SELECT array_agg(id) FILTER (WHERE phase = {FINISHED}) INTO v_skipped FROM waiting;
    IF p_stored IS NULL THEN
        RETURN;
    ELSIF p_in_transaction THEN
        -- A dependency that ends before the commit does not see these edges.
        PERFORM taskmq.defer(p_now, json_build_object('do', 'link', 'jobs', (p_stored || v_skipped)::text));
        RETURN;
    END IF;
    v_lost := v_skipped || ARRAY(
        SELECT id FROM taskmq.jobs WHERE id = ANY (p_stored) AND state IN ('FAILED', 'EXPIRED', 'REVOKED', 'SKIPPED'));
    IF cardinality(v_lost) > 0 THEN
        SELECT * INTO queues, ended FROM taskmq.propagate_failure(v_lost, p_now, queues, ended);
    END IF;
END $$;
