-- Periodic maintenance and administrative operations.

-- Run maintenance on at most `p_limit` jobs of each kind. Returns the report as JSON.
CREATE OR REPLACE FUNCTION taskmq.maintain(p_now double precision, p_alone boolean, p_limit integer)
RETURNS text LANGUAGE plpgsql
SET plan_cache_mode = force_generic_plan SET enable_seqscan = off SET enable_bitmapscan = off
SET enable_hashjoin = off SET enable_mergejoin = off SET jit = off AS $$
DECLARE
    r taskmq.jobs;
    v_changed text[] := '{}';
    v_ended text[] := '{}';
    v_lanes taskmq.lane[] := '{}';
    v_reclaimed integer;
    v_dropped json[];
    v_expired json[];
    v_parked_too_long json[] := '{}';
    v_lost text[] := '{}';
    v_seqs bigint[];
    v_purged integer := 0;
    v_keys integer;
    v_workers integer;
    v_ready text[];
    v_later text[];
BEGIN
    PERFORM taskmq.lock_store(p_alone);
    p_now := coalesce(p_now, extract(epoch FROM clock_timestamp()));
    SELECT * INTO v_changed, v_ended, v_lanes, v_reclaimed, v_dropped
    FROM taskmq.reclaim_overdue(NULL, p_now, p_limit, v_changed, v_ended, v_lanes);
    SELECT * INTO v_changed, v_ended, v_lanes, v_expired
    FROM taskmq.drop_expired(NULL, p_now, p_limit, v_changed, v_ended, v_lanes);
    FOR r IN
        SELECT * FROM taskmq.jobs WHERE park_until <= p_now AND phase IN ({HELD}, {READY}, {DELAYED})
        ORDER BY park_until LIMIT p_limit FOR UPDATE SKIP LOCKED
    LOOP
        IF r.limits IS NOT NULL THEN
            v_lanes := v_lanes || taskmq.lanes_to_refill(r.limits, r.queue, r.priority);
        END IF;
        v_lost := v_lost || r.id;
        r := taskmq.dead_letter(r, coalesce(r.parked_reason, 'parked'), p_now, NULL,
            to_json(coalesce(r.parked_reason, 'parked'))::text);
        v_parked_too_long := v_parked_too_long || json_build_array(r.id, r.task, r.queue, r.dead_reason);
        PERFORM taskmq.save(r);
    END LOOP;
    IF cardinality(v_lost) > 0 THEN
        SELECT * INTO v_changed, v_ended, v_lanes
        FROM taskmq.handle_lost_jobs(v_lost, p_now, v_changed, v_ended || v_lost, v_lanes);
    END IF;
    IF cardinality(v_lanes) > 0 THEN
        SELECT * INTO v_ready, v_later FROM taskmq.refill(v_lanes, p_now);
        v_changed := v_changed || v_ready || v_later;
    END IF;
    WITH over AS (
        SELECT seq FROM taskmq.jobs WHERE purge_at <= p_now
        ORDER BY purge_at LIMIT p_limit FOR UPDATE SKIP LOCKED
    )
    SELECT coalesce(array_agg(seq), '{}') INTO v_seqs FROM over;
    v_seqs := v_seqs || taskmq.take_past_retention(p_now, p_limit - cardinality(v_seqs));
    IF cardinality(v_seqs) > 0 THEN
        v_purged := taskmq.remove(v_seqs);
    END IF;
    DELETE FROM taskmq.rates WHERE gate = ANY (ARRAY(
        SELECT gate FROM taskmq.rates WHERE until <= p_now LIMIT p_limit));
    DELETE FROM taskmq.served WHERE ends <= (
        SELECT present FROM taskmq.lines
        WHERE lines.queue = served.queue AND lines.priority = served.priority);
    v_keys := taskmq.retire_keys(p_now, p_limit);
    DELETE FROM taskmq.workers WHERE heartbeat_at <= p_now - 86400;
    GET DIAGNOSTICS v_workers = ROW_COUNT;
    DELETE FROM taskmq.inputs
    WHERE NOT EXISTS (SELECT 1 FROM taskmq.edges WHERE edges.parent = inputs.parent OFFSET 0);
    DELETE FROM taskmq.losses
    WHERE NOT EXISTS (SELECT 1 FROM taskmq.edges WHERE edges.parent = losses.parent OFFSET 0);
    DELETE FROM taskmq.leases WHERE name = ANY (ARRAY(
        SELECT name FROM taskmq.leases WHERE expires_at <= p_now LIMIT p_limit FOR UPDATE SKIP LOCKED));
    DELETE FROM taskmq.paused_workflows
    WHERE NOT EXISTS (
        SELECT 1 FROM taskmq.members WHERE members.workflow = paused_workflows.workflow OFFSET 0);
    PERFORM taskmq.announce('w', v_changed, v_ended);
    RETURN json_build_object(
        'reclaimed', v_reclaimed, 'expired', cardinality(v_expired), 'purged', v_purged,
        'dead', cardinality(v_parked_too_long)
            + (SELECT count(*) FROM unnest(v_dropped) AS d WHERE d->>3 <> 'revoked'),
        'keys_purged', v_keys,
        'workers_forgotten', v_workers, 'dropped', v_dropped || v_expired || v_parked_too_long
    )::text;
END $$;

-- Lock the succeeded jobs whose retention has ended, and remove them from the `finished` lists.
CREATE OR REPLACE FUNCTION taskmq.take_past_retention(p_now double precision, p_limit integer)
RETURNS bigint[] LANGUAGE plpgsql AS $$
DECLARE
    f record;
    v_wanted bigint[];
    v_locked bigint[];
    v_rest bigint[];
    v_all bigint[] := '{}';
BEGIN
    FOR f IN
        SELECT id, seqs FROM taskmq.finished WHERE due_at <= p_now ORDER BY due_at FOR UPDATE SKIP LOCKED
    LOOP
        EXIT WHEN cardinality(v_all) >= p_limit;
        v_wanted := f.seqs[:p_limit - cardinality(v_all)];
        v_rest := f.seqs[p_limit - cardinality(v_all) + 1:];
        v_locked := ARRAY(SELECT seq FROM taskmq.jobs WHERE seq = ANY (v_wanted) FOR UPDATE SKIP LOCKED);
        IF cardinality(v_locked) < cardinality(v_wanted) THEN
            v_rest := v_rest || ARRAY(
                SELECT seq FROM taskmq.jobs WHERE seq = ANY (v_wanted) AND seq <> ALL (v_locked));
        END IF;
        IF cardinality(v_rest) > 0 THEN
            UPDATE taskmq.finished SET seqs = v_rest WHERE id = f.id;
        ELSE
            DELETE FROM taskmq.finished WHERE id = f.id;
        END IF;
        v_all := v_all || v_locked;
    END LOOP;
    RETURN v_all;
END $$;

-- Revoke unstarted jobs, and ask running jobs to stop. Returns the ids that were unfinished.
CREATE OR REPLACE FUNCTION taskmq.revoke(p_now double precision, p_ids text[], p_how integer, p_by text)
RETURNS text[] LANGUAGE plpgsql
SET plan_cache_mode = force_generic_plan SET enable_seqscan = off SET enable_bitmapscan = off
SET enable_hashjoin = off SET enable_mergejoin = off SET jit = off AS $$
DECLARE
    v_open text[];
    v_queues text[];
    v_ended text[];
    v_lanes taskmq.lane[];
BEGIN
    PERFORM taskmq.lock_store(true);
    SELECT * INTO v_queues, v_ended, v_lanes, v_open FROM taskmq.revoke_jobs(
        coalesce(p_now, extract(epoch FROM clock_timestamp())), p_ids, p_how, p_by, '{}', '{}', '{}');
    IF cardinality(v_lanes) > 0 THEN
        v_queues := v_queues || (taskmq.refill(
            v_lanes, coalesce(p_now, extract(epoch FROM clock_timestamp())))).ready;
    END IF;
    PERFORM taskmq.announce('w', v_queues, v_ended);
    RETURN v_open;
END $$;

-- Delete the given jobs that are in one of these states. Returns their number.
CREATE OR REPLACE FUNCTION taskmq.delete_in(p_ids text[], p_states text[])
RETURNS integer LANGUAGE plpgsql
SET plan_cache_mode = force_generic_plan SET enable_seqscan = off SET enable_bitmapscan = off
SET enable_hashjoin = off SET enable_mergejoin = off SET jit = off AS $$
BEGIN
    PERFORM taskmq.lock_store(true);
    PERFORM taskmq.announce('w', NULL, p_ids);
    RETURN taskmq.remove(ARRAY(
        SELECT seq FROM taskmq.jobs WHERE id = ANY (p_ids) AND state = ANY (p_states)
        ORDER BY seq + 0 FOR UPDATE));
END $$;

-- Delete a queue's ready, delayed and held jobs, and release their keys. Returns their number.
CREATE OR REPLACE FUNCTION taskmq.purge(p_now double precision, p_queue text)
RETURNS integer LANGUAGE plpgsql
SET plan_cache_mode = force_generic_plan SET enable_seqscan = off SET enable_bitmapscan = off
SET enable_hashjoin = off SET enable_mergejoin = off SET jit = off AS $$
DECLARE
    v_seqs bigint[];
    v_ids text[];
    v_queues text[];
BEGIN
    PERFORM taskmq.lock_store(true);
    p_now := coalesce(p_now, extract(epoch FROM clock_timestamp()));
    WITH found AS (
        SELECT seq, id FROM taskmq.jobs WHERE queue = p_queue AND phase IN ({HELD}, {READY}, {DELAYED})
        ORDER BY seq FOR UPDATE
    )
    SELECT array_agg(seq), array_agg(id) INTO v_seqs, v_ids FROM found;
    IF v_seqs IS NULL THEN
        RETURN 0;
    END IF;
    DELETE FROM taskmq.keys WHERE key = ANY (ARRAY(
        SELECT key FROM taskmq.jobs WHERE seq = ANY (v_seqs)
    )) AND job_id = ANY (v_ids);
    SELECT * INTO v_queues, v_ids FROM taskmq.propagate_failure(v_ids, p_now, '{}', v_ids);
    PERFORM taskmq.announce('w', v_queues, v_ids);
    RETURN taskmq.remove(v_seqs);
END $$;

-- Requeue dead letters. `p_new` has replacement envelopes by job id. Returns the replayed ids.
CREATE OR REPLACE FUNCTION taskmq.replay(
    p_now double precision, p_ids text[], p_new json, p_blob bytea
) RETURNS text[] LANGUAGE plpgsql
SET plan_cache_mode = force_generic_plan SET enable_seqscan = off SET enable_bitmapscan = off
SET enable_hashjoin = off SET enable_mergejoin = off SET jit = off AS $$
DECLARE
    r taskmq.jobs;
    v_new json;
    v_replayed text[] := '{}';
    v_queues text[] := '{}';
BEGIN
    PERFORM taskmq.lock_store(true);
    p_now := coalesce(p_now, extract(epoch FROM clock_timestamp()));
    FOR r IN
        SELECT * FROM taskmq.jobs WHERE id = ANY (p_ids) AND phase + 0 = {DEAD} ORDER BY seq + 0 FOR UPDATE
    LOOP
        v_new := p_new->r.id;
        IF v_new IS NOT NULL THEN
            r := taskmq.replace_envelope(r, v_new, substring(
                p_blob FROM (v_new->>'start')::integer + 1 FOR (v_new->>'length')::integer));
        END IF;
        r := taskmq.add_history(r, 'replay', p_now, '""');
        r.attempt := 1;
        r.deliveries := 0;
        r.reclaims := 0;
        r.yields := 0;
        r.started_at := NULL;
        r.finished_at := NULL;
        r.worker := NULL;
        r.failure := NULL;
        r.dead_reason := NULL;
        r.cancel_requested := 0;
        r.revoked_by := NULL;
        r.revoked_at := NULL;
        r := taskmq.requeue_job(r, 'QUEUED', p_now, p_now);
        PERFORM taskmq.save(r);
        v_replayed := v_replayed || r.id;
        v_queues := v_queues || r.queue;
    END LOOP;
    IF cardinality(v_replayed) > 0 THEN
        PERFORM taskmq.restore_dependents(v_replayed);
        PERFORM taskmq.announce('w', v_queues, NULL);
    END IF;
    RETURN v_replayed;
END $$;

-- Make the parked jobs of these tasks visible now. Returns their number.
CREATE OR REPLACE FUNCTION taskmq.unpark(p_now double precision, p_tasks text[])
RETURNS integer LANGUAGE plpgsql
SET plan_cache_mode = force_generic_plan SET enable_seqscan = off SET enable_bitmapscan = off
SET enable_hashjoin = off SET enable_mergejoin = off SET jit = off AS $$
DECLARE
    v_queues text[];
BEGIN
    p_now := coalesce(p_now, extract(epoch FROM clock_timestamp()));
    IF NOT EXISTS (SELECT 1 FROM taskmq.jobs WHERE park_until IS NOT NULL) THEN
        RETURN 0;
    END IF;
    WITH moved AS (
        UPDATE taskmq.jobs SET phase = {READY}, visible_at = p_now
        WHERE park_until IS NOT NULL AND phase + 0 = {DELAYED} AND visible_at > p_now AND task = ANY (p_tasks)
        RETURNING queue
    )
    SELECT array_agg(queue) INTO v_queues FROM moved;
    PERFORM taskmq.announce('w', v_queues, NULL);
    RETURN coalesce(cardinality(v_queues), 0);
END $$;

-- Reclaim the jobs of a dead worker, if the registry still has this entry.
CREATE OR REPLACE FUNCTION taskmq.reclaim_from(p_now double precision, p_worker text, p_record text)
RETURNS text LANGUAGE plpgsql
SET plan_cache_mode = force_generic_plan SET enable_seqscan = off SET enable_bitmapscan = off
SET enable_hashjoin = off SET enable_mergejoin = off SET jit = off AS $$
DECLARE
    v_changed text[] := '{}';
    v_ended text[] := '{}';
    v_lanes taskmq.lane[] := '{}';
    v_taken integer;
    v_dropped json[];
    v_ready text[];
    v_later text[];
BEGIN
    PERFORM taskmq.lock_store(true);
    p_now := coalesce(p_now, extract(epoch FROM clock_timestamp()));
    DELETE FROM taskmq.workers WHERE id = p_worker AND record = p_record;
    IF NOT FOUND THEN
        RETURN json_build_object('taken', 0, 'dropped', '[]'::json)::text;
    END IF;
    SELECT * INTO v_changed, v_ended, v_lanes, v_taken, v_dropped FROM taskmq.reclaim_jobs(
        ARRAY(
            SELECT jobs.seq
            FROM taskmq.handouts
            CROSS JOIN LATERAL unnest(handouts.seqs) AS place
            JOIN taskmq.jobs
                ON jobs.seq = ANY (ARRAY[place]) AND jobs.state = 'RUNNING' AND jobs.handout = handouts.id
            WHERE handouts.worker = p_worker),
        p_now, '"its worker is gone"', v_changed, v_ended, v_lanes);
    SELECT * INTO v_ready, v_later FROM taskmq.refill(v_lanes, p_now);
    PERFORM taskmq.announce('w', v_changed || v_ready || v_later, v_ended);
    RETURN json_build_object('taken', v_taken, 'dropped', v_dropped)::text;
END $$;

-- Resume a queue, and wake its listeners.
CREATE OR REPLACE FUNCTION taskmq.resume(p_queue text) RETURNS boolean LANGUAGE plpgsql AS $$
BEGIN
    DELETE FROM taskmq.paused WHERE queue = p_queue;
    IF NOT FOUND THEN
        RETURN false;
    END IF;
    PERFORM taskmq.announce('w', ARRAY[p_queue], NULL);
    RETURN true;
END $$;

-- Pause a workflow. The exclusive lock ensures that every reservation after the commit sees the
-- pause.
CREATE OR REPLACE FUNCTION taskmq.pause_workflow(
    p_now double precision, p_workflow text, p_by text, p_reason text
) RETURNS boolean LANGUAGE plpgsql SET enable_seqscan = off AS $$
BEGIN
    PERFORM taskmq.lock_store(true);
    INSERT INTO taskmq.paused_workflows (workflow, by, paused_at, reason)
    SELECT p_workflow, p_by, taskmq.instant(p_now), p_reason
    WHERE EXISTS (SELECT 1 FROM taskmq.members WHERE workflow = p_workflow)
    ON CONFLICT DO NOTHING;
    RETURN FOUND;
END $$;

-- Resume a workflow and release its held jobs. The exclusive lock keeps more from being held
-- meanwhile.
CREATE OR REPLACE FUNCTION taskmq.resume_workflow(p_workflow text)
RETURNS boolean LANGUAGE plpgsql SET enable_seqscan = off AS $$
DECLARE
    v_queues text[];
BEGIN
    PERFORM taskmq.lock_store(true);
    DELETE FROM taskmq.paused_workflows WHERE workflow = p_workflow;
    IF NOT FOUND THEN
        RETURN false;
    END IF;
    WITH opened AS (
        UPDATE taskmq.jobs SET phase = {READY}, gate = NULL WHERE gate = 'held workflow:' || p_workflow
        RETURNING queue
    )
    SELECT array_agg(DISTINCT queue) INTO v_queues FROM opened;
    PERFORM taskmq.announce('w', v_queues, NULL);
    RETURN true;
END $$;

-- Write each document if it has the expected revision (NULL: it must not exist). NULL data deletes
-- it. Returns whether each was written.
CREATE OR REPLACE FUNCTION taskmq.write_documents(
    p_kinds text[], p_names text[], p_data bytea[], p_revisions text[], p_expected text[]
) RETURNS boolean[] LANGUAGE plpgsql AS $$
DECLARE
    v_written boolean[] := '{}';
    v_kinds text[] := '{}';
BEGIN
    -- Serialize writers, which could otherwise deadlock by writing documents in different orders.
    PERFORM pg_advisory_xact_lock(hashtext('taskmq'), {DOCUMENT_WRITERS_LOCK});
    FOR i IN 1 .. cardinality(p_kinds) LOOP
        IF p_data[i] IS NULL AND p_expected[i] IS NULL THEN
            v_written := v_written || NOT EXISTS (
                SELECT 1 FROM taskmq.documents WHERE kind = p_kinds[i] AND name = p_names[i]);
            CONTINUE;
        ELSIF p_data[i] IS NULL THEN
            DELETE FROM taskmq.documents
            WHERE kind = p_kinds[i] AND name = p_names[i] AND revision = p_expected[i];
        ELSIF p_expected[i] IS NULL THEN
            INSERT INTO taskmq.documents (kind, name, data, revision)
            VALUES (p_kinds[i], p_names[i], p_data[i], p_revisions[i]) ON CONFLICT DO NOTHING;
        ELSE
            UPDATE taskmq.documents SET data = p_data[i], revision = p_revisions[i]
            WHERE kind = p_kinds[i] AND name = p_names[i] AND revision = p_expected[i];
        END IF;
        v_written := v_written || FOUND;
        IF FOUND THEN
            v_kinds := v_kinds || p_kinds[i];
        END IF;
    END LOOP;
    IF cardinality(v_kinds) > 0 AND NOT pg_try_advisory_xact_lock(hashtext('taskmq'), {DOCUMENT_LISTENERS_LOCK}) THEN
        PERFORM pg_notify('taskmq' || '.kinds', (SELECT json_agg(DISTINCT kind)::text FROM unnest(v_kinds) AS kind));
    END IF;
    RETURN v_written;
END $$;
