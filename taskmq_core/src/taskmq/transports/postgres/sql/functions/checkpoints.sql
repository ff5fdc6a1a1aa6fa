-- A job's own documents. See taskmq.transport.Checkpoints.
--
-- Each function locks the job's row, which orders it with settlements and reclaims of that job.

-- Write the documents of a current delivery; NULL data deletes one. Returns `cancel_requested`, or
-- NULL if the lease is lost.
CREATE OR REPLACE FUNCTION taskmq.checkpoint(p_id text, p_token bigint, p_names text[], p_data bytea[])
RETURNS integer LANGUAGE plpgsql
SET plan_cache_mode = force_generic_plan SET enable_seqscan = off SET jit = off AS $$
DECLARE
    r record;
BEGIN
    SELECT seq, cancel_requested, reclaims > 0 OR expires_at IS NOT NULL AS needs_reset INTO r
    FROM taskmq.jobs WHERE id = p_id AND token = p_token AND state = 'RUNNING' FOR UPDATE;
    IF NOT FOUND THEN
        RETURN NULL;
    END IF;
    IF r.needs_reset THEN
        UPDATE taskmq.jobs SET reclaims = 0, expires_at = NULL WHERE seq = r.seq;
    END IF;
    FOR i IN 1 .. cardinality(p_names) LOOP
        IF p_data[i] IS NULL THEN
            DELETE FROM taskmq.documents WHERE kind = '{JOB_KIND_PREFIX}' || p_id AND name = p_names[i];
        ELSE
            INSERT INTO taskmq.documents (kind, name, data, revision)
            VALUES ('{JOB_KIND_PREFIX}' || p_id, p_names[i], p_data[i], '{JOB_REVISION}')
            ON CONFLICT (kind, name) DO UPDATE SET data = excluded.data;
        END IF;
    END LOOP;
    RETURN r.cancel_requested;
END $$;

-- Add documents to an unfinished job, and end its delay or its next suspension. Returns whether the
-- job is unfinished. A call that was merged after its commit stands for the job that it follows.
CREATE OR REPLACE FUNCTION taskmq.wake(
    p_now double precision, p_id text, p_names text[], p_data bytea[], p_any_delay boolean
) RETURNS boolean LANGUAGE plpgsql
SET plan_cache_mode = force_generic_plan SET enable_seqscan = off SET jit = off AS $$
DECLARE
    r record;
BEGIN
    p_now := taskmq.instant(p_now);
    p_id := coalesce((SELECT delegated_to FROM taskmq.jobs WHERE id = p_id AND deliveries = 0), p_id);
    SELECT seq, queue, state, phase, visible_at, settled_as INTO r
    FROM taskmq.jobs WHERE id = p_id AND finished_at IS NULL FOR NO KEY UPDATE;
    IF NOT FOUND THEN
        RETURN false;
    END IF;
    INSERT INTO taskmq.documents (kind, name, data, revision)
    SELECT '{JOB_KIND_PREFIX}' || p_id, name, data, '{JOB_REVISION}'
    FROM unnest(p_names, p_data) AS given (name, data)
    ON CONFLICT DO NOTHING;
    IF r.state = 'RUNNING' THEN
        UPDATE taskmq.jobs SET settled_as = '{WOKEN}' WHERE seq = r.seq;
    ELSIF r.phase = {DELAYED} AND r.visible_at > p_now AND (p_any_delay OR r.settled_as = '{SUSPENDED}') THEN
        UPDATE taskmq.jobs SET phase = {READY}, visible_at = p_now WHERE seq = r.seq;
        PERFORM taskmq.announce('w', ARRAY[r.queue], NULL);
    END IF;
    RETURN true;
END $$;
