-- One exchange of a worker.

-- Share `p_count` jobs of one priority between queues, by weighted round robin. The arrays have one element
-- for each of `p_queues`. A queue's `served` time grows by 1 / weight with each job, and the queue with the
-- earliest goes next. `present` is the time of the last turn; a queue that was idle starts from there.
-- Returns the number of jobs for each queue.
CREATE OR REPLACE FUNCTION taskmq.share_between_queues(
    p_queues text[], p_weights double precision[], p_quotas integer[], p_tops integer[], p_level integer,
    p_count integer, INOUT served double precision[], INOUT present double precision, OUT shares integer[]
) LANGUAGE plpgsql AS $$
DECLARE
    v_candidates integer[];  -- positions of queues, in the order of their next turns
    v_available integer[] := array_fill(0, ARRAY[cardinality(p_queues)]);
    v_best integer;
    i integer;
BEGIN
    shares := v_available;
    served := ARRAY(SELECT greatest(at, present) FROM unnest(served) WITH ORDINALITY AS s (at, n) ORDER BY n);
    -- Only these queues can be served within the limit, so only their jobs are counted.
    v_candidates := ARRAY(
        SELECT n FROM unnest(p_tops, served, p_queues) WITH ORDINALITY AS t (top, at, name, n)
        WHERE top = p_level ORDER BY at, name COLLATE "C" LIMIT p_count);
    FOREACH i IN ARRAY v_candidates LOOP
        v_available[i] := (SELECT count(*) FROM (
            SELECT 1 FROM taskmq.jobs
            WHERE phase = {READY} AND queue = p_queues[i] AND priority = p_level
            AND (rank, seq) >= ((SELECT taskmq.scan_rank(p_queues[i], p_level)), (SELECT taskmq.scan_floor(p_queues[i], p_level)))
            LIMIT least(p_count, p_quotas[i])) AS found);
    END LOOP;
    FOR turn IN 1 .. p_count LOOP
        v_best := NULL;
        FOREACH i IN ARRAY v_candidates LOOP
            IF v_available[i] > shares[i] THEN
                IF v_best IS NULL OR served[i] < served[v_best]
                    OR served[i] = served[v_best] AND p_queues[i] COLLATE "C" < p_queues[v_best] COLLATE "C"
                THEN
                    v_best := i;
                END IF;
                EXIT WHEN shares[i] = 0;  -- sorted, so no later queue can come first
            END IF;
        END LOOP;
        EXIT WHEN v_best IS NULL;
        present := served[v_best];
        served[v_best] := served[v_best] + 1 / p_weights[v_best];
        shares[v_best] := shares[v_best] + 1;
    END LOOP;
END $$;

-- `p_tops` without the priorities whose ready jobs could not be reserved. `p_ceilings` has the lowest such
-- priority of each queue, or NULL.
CREATE OR REPLACE FUNCTION taskmq.tops_below(p_queues text[], p_tops integer[], p_ceilings integer[])
RETURNS integer[] LANGUAGE plpgsql AS $$
BEGIN
    FOR i IN 1 .. cardinality(p_queues) LOOP
        IF p_tops[i] >= p_ceilings[i] THEN
            p_tops[i] := (SELECT priority FROM taskmq.jobs
                WHERE phase = {READY} AND queue = p_queues[i] AND priority < p_ceilings[i] ORDER BY priority DESC LIMIT 1);
        END IF;
    END LOOP;
    RETURN p_tops;
END $$;

-- Settle finished deliveries and reserve new ones, atomically. See
-- taskmq.transport.Reserver.exchange. `p_turns` has the state of `share_between_queues`, `aging`,
-- `free_slots` and `at_most_once`.
CREATE OR REPLACE FUNCTION taskmq.exchange(
    p_now double precision, p_alone boolean,
    p_ids text[], p_tokens bigint[], p_codecs text[], p_ends integer[], p_blob bytea,
    p_others json, p_others_blob bytea,
    p_queues text[], p_weights double precision[], p_quotas integer[], p_worker text,
    p_lease double precision, p_limit integer, p_jobs text[], p_turns json
) RETURNS SETOF taskmq.answer LANGUAGE plpgsql
SET plan_cache_mode = force_generic_plan SET enable_seqscan = off SET enable_bitmapscan = off
SET enable_hashjoin = off SET enable_mergejoin = off SET jit = off AS $$
DECLARE
    v_sweep_limit CONSTANT integer := 5000;
    v_own_clock CONSTANT boolean := p_now IS NULL;
    v_is_exclusive boolean;
    v_deferred_at double precision := taskmq.next_deferred_at();
    v_paused_workflows text[];  -- NULL: none

    -- What this exchange has changed.
    v_changed text[] := '{}';  -- queues with a new ready job or an earlier deadline
    v_ended text[] := '{}';
    v_lanes taskmq.lane[] := '{}';  -- to refill
    v_acked integer[];
    v_settled integer[];
    v_freed bigint[] := '{}';
    v_also_freed bigint[];
    v_readied json;
    v_reclaimed integer;
    v_dropped json[] := '{}';
    v_expired json[];
    v_swept integer := 0;  -- overdue jobs that were handled

    -- The queues. The arrays have one element for each.
    v_quotas integer[] := p_quotas;  -- what is left; NULL: no quota
    v_tops integer[];  -- the highest ready priority
    v_ceilings integer[];  -- see `tops_below`
    v_shares integer[];
    v_served double precision[];  -- see `share_between_queues`
    v_present double precision := coalesce((p_turns->>'present')::double precision, 0);
    v_served_queues integer[] := '{}';
    v_turns json;
    v_visible_at double precision;
    v_lease_end double precision;
    v_expires_at double precision;

    -- The reservation.
    v_lease_until double precision;
    v_top integer;
    v_level integer;  -- the priority that a claim takes; NULL: all
    v_aging CONSTANT double precision := p_turns->>'aging';
    v_free_slots CONSTANT integer := p_turns->>'free_slots';
    v_tasks CONSTANT text[] := CASE WHEN v_free_slots IS NULL THEN '{}'
        ELSE ARRAY(SELECT json_array_elements_text(p_turns->'at_most_once')) END;
    v_has_slots boolean;  -- the jobs of a claim start at once
    v_needs_slot boolean;
    v_first integer;
    v_steps jsonb;  -- the rest of `aging_steps`
    v_progress integer;  -- the jobs leased or held, and the queues skipped
    v_planned_at integer;  -- `v_progress` when those were planned
    v_step_quotas integer[];  -- `v_quotas` and `v_tops`, as far as aging allows now
    v_step_tops integer[];
    v_claiming integer[];  -- positions of queues
    v_handout bigint;
    v_new_handouts bigint[];
    v_handouts bigint[] := '{}';
    v_seqs bigint[];
    v_count integer;
    v_leased integer := 0;
    v_held integer := 0;
    v_held_before integer;
    v_bytes bigint := 0;
    v_is_full boolean := false;  -- the batch has reached its size in bytes, or a job that needs a free slot
    v_has_advanced boolean;
    v_has_skipped boolean := false;  -- a ready job is locked
    v_has_used_gates boolean := false;
    v_ready text[];
    v_later text[];
    v_next_due double precision;
    i integer;
BEGIN
    p_now := coalesce(p_now, extract(epoch FROM clock_timestamp()));
    IF p_queues IS NOT NULL THEN
        IF EXISTS (SELECT 1 FROM taskmq.paused) THEN
            v_quotas := ARRAY(
                SELECT CASE WHEN paused.queue IS NOT NULL THEN 0 ELSE v_quotas[n] END
                FROM unnest(p_queues) WITH ORDINALITY AS q (name, n)
                LEFT JOIN taskmq.paused ON paused.queue = q.name ORDER BY n
            );
        END IF;
        IF p_ids IS NULL AND p_others IS NULL THEN
            -- Check first, so that an idle worker neither writes nor waits for the lock.
            SELECT * INTO v_tops, v_visible_at, v_lease_end, v_expires_at FROM taskmq.survey(p_queues, p_now);
            SELECT max(top) INTO v_top FROM unnest(v_tops, v_quotas) AS t (top, quota)
            WHERE coalesce(quota, 1) > 0;
            IF coalesce(least(v_visible_at, v_lease_end, v_expires_at, v_deferred_at) > p_now, true)
                AND (v_top IS NULL OR p_limit < 1)
            THEN
                RETURN NEXT taskmq.summary_row(json_build_object(
                    'next_due_at', least(v_visible_at, v_lease_end, v_deferred_at), 'waiting_priority', v_top));
                RETURN;
            END IF;
        END IF;
    END IF;

    -- Deferred work and settlements.
    v_is_exclusive := taskmq.lock_store(p_alone OR coalesce(v_deferred_at <= p_now, false));
    IF v_deferred_at <= p_now THEN
        SELECT * INTO v_changed, v_ended, v_lanes FROM taskmq.run_deferred(p_now, v_changed, v_ended, v_lanes);
    END IF;
    IF v_own_clock THEN
        p_now := extract(epoch FROM clock_timestamp());  -- taking the lock may have blocked
    END IF;
    IF p_ids IS NOT NULL THEN
        SELECT * INTO v_changed, v_ended, v_lanes, v_acked, v_freed FROM taskmq.succeed(
            p_now, p_ids, p_tokens, p_codecs, p_ends, p_blob, v_changed, v_ended, v_lanes);
    END IF;
    IF p_others IS NOT NULL THEN
        SELECT * INTO v_changed, v_ended, v_lanes, v_settled, v_also_freed FROM taskmq.settle_others(
            p_now, p_others, p_others_blob, v_changed, v_ended, v_lanes);
        v_freed := v_freed || v_also_freed;
    END IF;
    PERFORM taskmq.release_reservations(v_freed);
    v_changed := v_changed || taskmq.refilled_queues(v_lanes, p_now);
    v_lanes := '{}';
    IF cardinality(v_ended) > 0 AND cardinality(v_changed) > 0 THEN
        v_readied := taskmq.readied(v_ended, p_now);
    END IF;
    IF p_queues IS NULL THEN
        PERFORM taskmq.announce('w', v_changed, v_ended);
        RETURN NEXT taskmq.summary_row(json_build_object(
            'acked', v_acked, 'settled', v_settled, 'readied', v_readied,
            'has_deferred_work', p_others IS NOT NULL AND taskmq.has_deferred_work(p_now)));
        RETURN;
    END IF;

    -- Overdue leases, expiries and delays.
    SELECT * INTO v_tops, v_visible_at, v_lease_end, v_expires_at FROM taskmq.survey(p_queues, p_now);
    IF least(v_visible_at, v_lease_end, v_expires_at) <= p_now THEN
        SELECT * INTO v_changed, v_ended, v_lanes, v_reclaimed, v_dropped
        FROM taskmq.reclaim_overdue(p_queues, p_now, v_sweep_limit, v_changed, v_ended, v_lanes);
        SELECT * INTO v_changed, v_ended, v_lanes, v_expired
        FROM taskmq.drop_expired(p_queues, p_now, v_sweep_limit, v_changed, v_ended, v_lanes);
        v_dropped := v_dropped || v_expired;
        v_changed := v_changed || taskmq.refilled_queues(v_lanes, p_now);
        v_lanes := '{}';
        UPDATE taskmq.jobs SET phase = {READY} WHERE seq = ANY (ARRAY(
            SELECT seq FROM taskmq.jobs
            WHERE phase = {DELAYED} AND queue = ANY (p_queues) AND visible_at <= p_now
            ORDER BY visible_at LIMIT v_sweep_limit FOR NO KEY UPDATE SKIP LOCKED));
        GET DIAGNOSTICS v_swept = ROW_COUNT;
        v_swept := v_swept + v_reclaimed + cardinality(v_expired);
        SELECT * INTO v_tops, v_visible_at, v_lease_end, v_expires_at FROM taskmq.survey(p_queues, p_now);
    END IF;

    -- Lease jobs, one priority at a time. Each round ends by refilling lanes, which can make more ready.
    v_lease_until := p_now + p_lease;
    v_paused_workflows := (SELECT array_agg(workflow) FROM taskmq.paused_workflows);
    IF v_quotas IS NOT NULL THEN
        v_tops := ARRAY(
            SELECT CASE WHEN coalesce(quota, 1) > 0 THEN top END
            FROM unnest(v_tops, v_quotas) WITH ORDINALITY AS t (top, quota, n) ORDER BY n
        );
    END IF;
    <<rounds>>
    LOOP
        v_ceilings := NULL;
        v_steps := NULL;
        WHILE v_leased < p_limit AND v_held < {MAX_HELD} AND NOT v_is_full LOOP
            IF cardinality(v_tops) = 1 THEN
                v_top := v_tops[1];
            ELSE
                SELECT max(top) INTO v_top FROM unnest(v_tops) AS t (top);
            END IF;
            EXIT WHEN v_top IS NULL;
            IF p_jobs IS NOT NULL THEN
                v_new_handouts := ARRAY(SELECT nextval('taskmq.handouts_id_seq') FROM unnest(p_queues));
                v_handouts := v_handouts || v_new_handouts;
                SELECT * INTO v_quotas, v_lanes, v_held, v_seqs, v_needs_slot FROM taskmq.claim_named(
                    p_jobs, p_queues, v_tops, p_limit - v_leased, p_now, v_lease_until, p_worker, v_new_handouts,
                    v_paused_workflows, v_is_exclusive, v_free_slots - v_leased, v_tasks,
                    coalesce(v_quotas, array_fill(NULL::integer, ARRAY[cardinality(p_queues)])),
                    v_lanes, v_held);
                RETURN QUERY SELECT * FROM taskmq.record_deliveries(v_seqs);
                v_leased := v_leased + cardinality(v_seqs);
                IF cardinality(v_seqs) > 0 THEN
                    SELECT sum(taskmq.delivery_size(seq, dependencies, envelope)) >= {MAX_BATCH_BYTES} INTO v_is_full
                    FROM taskmq.jobs WHERE seq = ANY (v_seqs);
                END IF;
                v_is_full := v_is_full OR coalesce(v_needs_slot, false);
                v_tops := taskmq.top_priorities(p_queues, v_quotas, p_now);
                EXIT;
            END IF;

            -- Decide how many jobs each queue gives.
            IF v_aging IS NULL THEN
                v_level := CASE WHEN cardinality(p_queues) > 1 OR v_is_exclusive OR taskmq.scan_hints() ? p_queues[1]
                    OR v_free_slots IS NOT NULL THEN v_top END;
                v_step_quotas := v_quotas;
                v_step_tops := v_tops;
            ELSE
                v_progress := v_leased + v_held + coalesce((SELECT count(line) FROM unnest(v_ceilings) AS line), 0);
                IF v_steps IS NULL OR v_steps = '[]' AND v_progress > v_planned_at THEN
                    v_step_tops := taskmq.oldest_queues(
                        p_queues, v_tops, v_ceilings,
                        coalesce(v_served, ARRAY(SELECT json_array_elements_text(p_turns->'served')::double precision)),
                        v_present, p_limit - v_leased, p_now, v_aging);
                    v_steps := taskmq.aging_steps(p_queues, v_step_tops, p_limit - v_leased, p_now, v_aging);
                    v_planned_at := v_progress;
                END IF;
                EXIT WHEN v_steps = '[]';
                v_level := v_steps->0->>'priority';
                v_top := v_level;
                SELECT * INTO v_step_quotas, v_step_tops FROM taskmq.begin_aging_step(v_steps->0, p_queues, v_quotas);
                v_steps := v_steps - 0;
            END IF;
            v_claiming := array_positions(v_step_tops, v_top);
            CONTINUE WHEN cardinality(v_claiming) = 0;  -- earlier steps have used up the quotas
            IF cardinality(v_claiming) = 1 THEN
                v_shares[v_claiming[1]] := least(p_limit - v_leased, v_step_quotas[v_claiming[1]]);
            ELSE
                SELECT * INTO v_served, v_present, v_shares FROM taskmq.share_between_queues(
                    p_queues, p_weights, v_step_quotas, v_step_tops, v_top, p_limit - v_leased,
                    coalesce(v_served, ARRAY(SELECT json_array_elements_text(p_turns->'served')::double precision)),
                    v_present);
                v_claiming := ARRAY(SELECT n FROM unnest(v_claiming) AS n WHERE v_shares[n] > 0);
                v_served_queues := v_served_queues || v_claiming;
            END IF;

            v_has_advanced := false;
            FOREACH i IN ARRAY v_claiming LOOP
                EXIT WHEN v_is_full;
                v_count := v_shares[i];
                IF p_limit > 1 THEN
                    SELECT * INTO v_bytes, v_count, v_is_full FROM taskmq.fit_batch(p_queues[i], v_level, v_count, v_bytes);
                END IF;
                v_has_slots := coalesce(v_leased + v_count <= v_free_slots, true);
                v_first := CASE WHEN NOT v_has_slots THEN taskmq.first_to_need_slot(p_queues[i], v_level, v_count, v_tasks) END;
                IF v_leased + v_first <= v_free_slots THEN
                    v_count := v_free_slots - v_leased;
                    v_has_slots := true;
                ELSIF v_first IS NOT NULL THEN
                    v_count := v_first - 1;
                    v_is_full := v_is_full OR v_count = 0;
                    EXIT WHEN v_count = 0;
                END IF;
                v_handout := nextval('taskmq.handouts_id_seq');
                v_handouts := v_handouts || v_handout;
                v_held_before := v_held;
                IF v_is_exclusive THEN
                    SELECT * INTO v_lanes, v_held, v_seqs FROM taskmq.claim_exclusive(
                        p_queues[i], v_level, v_count, p_now, v_lease_until, p_worker, v_handout,
                        v_paused_workflows, v_has_slots, v_tasks, v_lanes, v_held);
                    RETURN QUERY SELECT * FROM taskmq.record_deliveries(v_seqs);
                ELSE
                    IF v_paused_workflows IS NOT NULL THEN
                        v_held := taskmq.hold_paused_jobs(p_queues[i], v_level, v_paused_workflows, v_held);
                    END IF;
                    RETURN QUERY SELECT * FROM taskmq.claim(
                        p_queues[i], v_level, v_count, p_now, v_lease_until, p_worker, v_handout, v_paused_workflows,
                        v_has_slots, v_tasks);
                END IF;
                GET DIAGNOSTICS v_count = ROW_COUNT;
                v_leased := v_leased + v_count;
                v_quotas[i] := v_quotas[i] - v_count;
                IF v_count = 0 AND v_held = v_held_before AND v_held < {MAX_HELD} THEN
                    -- This priority's jobs are locked. Go on with the other queues and the lower priorities.
                    v_ceilings[i] := coalesce(v_level, -9);
                    v_has_skipped := true;
                END IF;
                v_has_advanced := true;
            END LOOP;

            IF v_leased >= p_limit AND cardinality(p_queues) > {FEW_QUEUES} THEN
                FOREACH i IN ARRAY v_claiming LOOP
                    v_tops[i] := (taskmq.top_priorities(p_queues[i:i], ARRAY[v_quotas[i]], p_now))[1];
                END LOOP;
            ELSE
                v_tops := taskmq.top_priorities(p_queues, v_quotas, p_now);
            END IF;
            IF v_leased < p_limit AND NOT v_is_full AND NOT v_is_exclusive AND taskmq.scan_hints() ?| p_queues THEN
                -- The batch has room: a queue that ran out may have ready jobs below its floors.
                FOREACH i IN ARRAY v_claiming LOOP
                    IF v_tops[i] IS NULL AND coalesce(v_quotas[i] > 0, true) THEN
                        v_tops[i] := (taskmq.queue_head(p_queues[i], p_now)).top;
                    END IF;
                END LOOP;
            END IF;
            CONTINUE WHEN v_aging IS NOT NULL;  -- the next step goes on past locked jobs
            IF v_ceilings IS NOT NULL THEN
                v_tops := taskmq.tops_below(p_queues, v_tops, v_ceilings);
            END IF;
            EXIT WHEN NOT v_has_advanced;  -- other workers took the jobs before they were counted
        END LOOP;
        EXIT WHEN cardinality(v_lanes) = 0;
        v_has_used_gates := true;
        SELECT * INTO v_ready, v_later FROM taskmq.refill(v_lanes, p_now);
        v_lanes := '{}';
        v_changed := v_changed || v_ready || v_later;
        EXIT WHEN cardinality(v_ready) = 0;
        v_tops := taskmq.top_priorities(p_queues, v_quotas, p_now);
        EXIT WHEN v_leased >= p_limit OR v_held >= {MAX_HELD} OR v_is_full;
    END LOOP;
    IF v_leased > 0 AND EXISTS (SELECT 1 FROM taskmq.edges) THEN
        RETURN QUERY SELECT * FROM taskmq.inputs_of(v_handouts);
    END IF;

    -- When the worker has to look again.
    IF v_has_used_gates THEN
        SELECT visible_at, lease_until, expires_at INTO v_visible_at, v_lease_end, v_expires_at
        FROM taskmq.survey(p_queues, p_now);
    END IF;
    IF v_deferred_at IS NOT NULL OR cardinality(v_ended) > 0 THEN
        v_deferred_at := taskmq.next_deferred_at();
    END IF;
    SELECT max(top) INTO v_top FROM unnest(v_tops) AS t (top);
    v_next_due := least(v_visible_at, v_lease_end, v_deferred_at, CASE WHEN v_leased > 0 THEN v_lease_until END);
    IF v_held >= {MAX_HELD} OR v_is_full OR v_deferred_at <= p_now THEN
        v_next_due := p_now;
    ELSIF least(v_visible_at, v_lease_end, v_expires_at) <= p_now THEN
        -- If no overdue job could be handled, they are locked.
        v_next_due := p_now + CASE WHEN v_swept > 0 OR v_has_used_gates THEN 0 ELSE {LOCKED_JOB_PAUSE} END;
    ELSIF v_has_skipped OR p_jobs IS NULL AND v_top IS NOT NULL AND v_leased < p_limit THEN
        v_next_due := least(v_next_due, p_now + {LOCKED_JOB_PAUSE});  -- a rollback notifies nobody
    END IF;

    -- Other workers are woken for the new jobs that this one has left.
    PERFORM taskmq.notify_listeners(
        CASE WHEN cardinality(v_changed) = 0 THEN 'r' ELSE 'w' END,
        v_changed || CASE WHEN v_leased > 0 THEN p_queues END, v_ended);
    IF cardinality(v_changed) > 0 THEN
        PERFORM taskmq.wake_workers(ARRAY(
            SELECT unnest(v_changed) EXCEPT
            SELECT name FROM unnest(p_queues, v_tops) WITH ORDINALITY AS q (name, top, n)
            WHERE top IS NULL AND v_visible_at IS NULL AND coalesce(v_quotas[n] > 0, true)));
    END IF;
    IF cardinality(v_served_queues) > 0 THEN
        v_turns := (
            SELECT json_build_object('present', v_present, 'served', json_object_agg(p_queues[n], v_served[n]))
            FROM (SELECT DISTINCT unnest(v_served_queues) AS n) AS served);
    END IF;
    RETURN NEXT taskmq.summary_row(json_build_object(
        'acked', v_acked, 'settled', v_settled, 'dropped', v_dropped,
        'next_due_at', v_next_due, 'waiting_priority', v_top, 'lease_until', v_lease_until,
        'turns', v_turns, 'readied', v_readied));
END $$;
