-- Periodic maintenance.

-- Run maintenance on at most `p_limit` jobs of each kind. Returns the report as JSON.
CREATE OR REPLACE FUNCTION taskmq.maintain(p_now double precision, p_alone boolean, p_limit integer)
RETURNS text LANGUAGE plpgsql
SET plan_cache_mode = force_generic_plan SET enable_seqscan = off SET enable_bitmapscan = off
SET enable_hashjoin = off SET enable_mergejoin = off SET jit = off AS $$
DECLARE
    v_small_rows_limit CONSTANT bigint := 20::bigint * p_limit;  -- the report shows no backlog of these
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
    v_has_deferred_work CONSTANT boolean := taskmq.has_deferred_work(p_now);
BEGIN
    PERFORM taskmq.lock_store(p_alone OR v_has_deferred_work);
    PERFORM taskmq.advance_idle_lines();
    p_now := coalesce(p_now, extract(epoch FROM clock_timestamp()));
    IF v_has_deferred_work THEN
        SELECT * INTO v_changed, v_ended, v_lanes FROM taskmq.run_deferred(p_now, v_changed, v_ended, v_lanes);
    END IF;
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
        FROM taskmq.handle_losses(v_lost, p_now, v_changed, v_ended || v_lost, v_lanes);
    END IF;
    v_changed := v_changed || taskmq.refilled_queues(v_lanes, p_now);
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
        SELECT gate FROM taskmq.rates WHERE until <= p_now LIMIT v_small_rows_limit));
    v_keys := taskmq.retire_keys(p_now, p_limit);
    DELETE FROM taskmq.workers WHERE heartbeat_at <= p_now - 86400;
    GET DIAGNOSTICS v_workers = ROW_COUNT;
    PERFORM taskmq.delete_leftovers(p_now);
    DELETE FROM taskmq.leases WHERE name = ANY (ARRAY(
        SELECT name FROM taskmq.leases WHERE expires_at <= p_now LIMIT v_small_rows_limit FOR UPDATE SKIP LOCKED));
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

-- Delete the rows that nothing needs any more and that no index finds. This reads whole tables, so if many
-- rows remain, it is not repeated for a minute, however many workers run maintenance.
CREATE OR REPLACE FUNCTION taskmq.delete_leftovers(p_now double precision) RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    IF EXISTS (SELECT 1 FROM taskmq.leases WHERE name = 'taskmq:leftovers' AND expires_at > p_now) THEN
        RETURN;
    END IF;
    DELETE FROM taskmq.served WHERE ends <= (
        SELECT present FROM taskmq.lines
        WHERE lines.queue = served.queue AND lines.priority = served.priority);
    DELETE FROM taskmq.inputs
    WHERE NOT EXISTS (SELECT 1 FROM taskmq.edges WHERE edges.parent = inputs.parent OFFSET 0);
    DELETE FROM taskmq.losses
    WHERE NOT EXISTS (SELECT 1 FROM taskmq.edges WHERE edges.parent = losses.parent OFFSET 0);
    IF EXISTS (SELECT 1 FROM taskmq.served OFFSET 100) OR EXISTS (SELECT 1 FROM taskmq.inputs OFFSET 100)
        OR EXISTS (SELECT 1 FROM taskmq.losses OFFSET 100)
    THEN
        INSERT INTO taskmq.leases (name, owner, expires_at) VALUES ('taskmq:leftovers', 'taskmq', p_now + 60)
        ON CONFLICT (name) DO UPDATE SET expires_at = excluded.expires_at;
    END IF;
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
