-- Store a batch of jobs atomically. insert.sql describes its parameters.

-- Fast path for one plain job, the most common call: one statement, at a third of the cost. Returns
-- NULL without storing it if the id exists or its line uses fair scheduling.
CREATE OR REPLACE FUNCTION taskmq.submit_one(
    p_now double precision, p_id text, p_queue text, p_priority smallint, p_task text,
    p_eta double precision, p_expires_at double precision, p_result_ttl double precision,
    p_keep_result boolean, p_on_receipt boolean, p_max_deliveries integer, p_workflow text,
    p_envelope bytea, p_in_transaction boolean
) RETURNS boolean LANGUAGE plpgsql AS $$
DECLARE
    v_now CONSTANT double precision := coalesce(p_now, extract(epoch FROM clock_timestamp()));
    v_later CONSTANT boolean := coalesce(p_eta > v_now, false);
    v_seq bigint;
BEGIN
    INSERT INTO taskmq.jobs (
        id, phase, state, queue, priority, visible_at, expires_at, result_ttl, keep_result,
        on_receipt, max_deliveries, task, enqueued_at, workflow, envelope
    )
    SELECT
        p_id, CASE WHEN v_later THEN {DELAYED} ELSE {READY} END, 'QUEUED', p_queue, p_priority,
        CASE WHEN v_later THEN p_eta ELSE v_now END, p_expires_at, p_result_ttl, p_keep_result,
        p_on_receipt, p_max_deliveries, p_task, v_now, p_workflow, p_envelope
    WHERE NOT EXISTS (
        SELECT 1 FROM taskmq.lines WHERE queue = p_queue AND priority = p_priority)
    ON CONFLICT (id) DO NOTHING
    RETURNING seq INTO v_seq;
    IF NOT FOUND THEN
        RETURN NULL;
    END IF;
    IF p_workflow IS NOT NULL THEN
        INSERT INTO taskmq.members (workflow, seq) VALUES (p_workflow, v_seq);
    END IF;
    IF p_in_transaction THEN
        PERFORM taskmq.announce_within(p_queue);
        RETURN true;
    END IF;
    IF NOT pg_try_advisory_xact_lock(hashtext('taskmq'), {QUEUE_LISTENERS_LOCK}) THEN
        PERFORM taskmq.notify_listeners('w', ARRAY[p_queue], NULL);
    END IF;
    PERFORM taskmq.wake_worker(p_queue);
    RETURN true;
END $$;

-- Store a batch of plain jobs. Returns the new ids (NULL: all), or 'linked' without storing
-- anything if a line uses fair scheduling: the client then calls `submit`.
CREATE OR REPLACE FUNCTION taskmq.enqueue(
    p_now double precision, p_ids text[], p_shape integer[], p_shapes json, p_ends integer[],
    p_data bytea
) RETURNS text LANGUAGE plpgsql AS $$
DECLARE
    v_created text[];
BEGIN
    p_now := coalesce(p_now, extract(epoch FROM clock_timestamp()));
    IF taskmq.has_fair_line(p_shapes) THEN
        RETURN 'linked';
    END IF;
    v_created := taskmq.insert_jobs(p_now, p_ids, p_shape, p_shapes, p_ends, p_data, false);
    PERFORM taskmq.announce('w', ARRAY(SELECT value->>'queue' FROM json_array_elements(p_shapes)), NULL);
    RETURN array_to_json(v_created)::text;
END $$;

-- Store a batch with keys, dependencies, limits, fairness or a queue capacity. `p_links` has an
-- object for each job, or is NULL if none has a key, a fair key or a capacity. `p_children`
-- (positions in the batch) and `p_parents` (ids) are parallel arrays of dependency edges, or NULL.
-- `p_alone` asks for the exclusive lock, and is NULL in a caller's transaction. `p_key_wait` is the
-- `lock_timeout` for keys; NULL keeps the session's.
--
-- Returns each job's id and whether it is new (NULL: all are), or the reason why the batch was refused.
CREATE OR REPLACE FUNCTION taskmq.submit(
    p_now double precision, p_ids text[], p_shape integer[], p_shapes json, p_ends integer[],
    p_data bytea, p_links json, p_children integer[], p_parents text[], p_alone boolean, p_key_wait text
) RETURNS text LANGUAGE plpgsql
SET plan_cache_mode = force_generic_plan SET enable_seqscan = off SET enable_bitmapscan = off
SET enable_mergejoin = off SET jit = off AS $$
DECLARE
    v_sqlstate text;
    v_detail text;
BEGIN
    -- Only a subtransaction can undo merged calls, if a later check refuses the batch.
    IF p_alone IS NULL AND NOT coalesce(
        strpos(p_links::text, '"unique":') > 0 AND (p_children IS NOT NULL OR strpos(p_links::text, '"capacity":') > 0), false)
    THEN
        RETURN taskmq.store_jobs(
            taskmq.instant(p_now), p_ids, p_shape, p_shapes, p_ends, p_data, p_links, p_children, p_parents,
            p_alone, p_key_wait, false);
    END IF;
    BEGIN
        RETURN taskmq.store_jobs(
            taskmq.instant(p_now), p_ids, p_shape, p_shapes, p_ends, p_data, p_links, p_children, p_parents,
            p_alone, p_key_wait, false);
    EXCEPTION WHEN SQLSTATE 'TQ001' OR SQLSTATE 'TQ002' OR SQLSTATE 'TQ003' THEN
        GET STACKED DIAGNOSTICS v_sqlstate = RETURNED_SQLSTATE, v_detail = PG_EXCEPTION_DETAIL;
        RETURN taskmq.refusal(v_sqlstate, SQLERRM, v_detail);
    END;
END $$;

-- The answer for a refused batch.
CREATE OR REPLACE FUNCTION taskmq.refusal(p_sqlstate text, p_message text, p_detail text) RETURNS text LANGUAGE sql AS $$
    SELECT json_build_object('refused', p_sqlstate, 'message', p_message, 'why', p_detail::json)::text
$$;

-- `submit_one` outside a caller's transaction.
CREATE OR REPLACE FUNCTION taskmq.enqueue_one(
    p_now double precision, p_id text, p_queue text, p_priority smallint, p_task text,
    p_eta double precision, p_expires_at double precision, p_result_ttl double precision,
    p_keep_result boolean, p_on_receipt boolean, p_max_deliveries integer, p_workflow text,
    p_envelope bytea
) RETURNS boolean LANGUAGE sql AS $$
    SELECT taskmq.submit_one(
        p_now, p_id, p_queue, p_priority, p_task, p_eta, p_expires_at, p_result_ttl, p_keep_result,
        p_on_receipt, p_max_deliveries, p_workflow, p_envelope, false)
$$;

-- `p_ids` with NULL in place of each repeated id, and of each that is not among `p_allowed`.
CREATE OR REPLACE FUNCTION taskmq.first_occurrences(p_ids text[], p_allowed text[])
RETURNS text[] LANGUAGE plpgsql AS $$
BEGIN
    RETURN ARRAY(
        SELECT CASE WHEN is_first AND id IN (SELECT unnest(p_allowed)) THEN id END
        FROM (
            SELECT id, n, row_number() OVER (PARTITION BY id COLLATE "C" ORDER BY n) = 1 AS is_first
            FROM unnest(p_ids) WITH ORDINALITY AS job (id, n)
        ) AS numbered ORDER BY n);
END $$;

-- The body of `submit`. Raises TQ001 for a key conflict, TQ002 for an unknown dependency and TQ003 for
-- a full queue. In a caller's transaction, it returns a `refusal` instead, unless it has merged calls. The
-- store lock is taken as late as possible, unless `p_has_lock`.
CREATE OR REPLACE FUNCTION taskmq.store_jobs(
    p_now double precision, p_ids text[], p_shape integer[], p_shapes json, p_ends integer[],
    p_data bytea, p_links json, p_children integer[], p_parents text[], p_alone boolean, p_key_wait text,
    p_has_lock boolean
) RETURNS text LANGUAGE plpgsql AS $$
DECLARE
    v_in_transaction CONSTANT boolean := p_alone IS NULL;
    v_must_not_block CONSTANT boolean := v_in_transaction OR p_has_lock;
    v_is_large CONSTANT boolean := cardinality(p_ids) > {SLICE};
    v_links json[] := ARRAY(SELECT json_array_elements(p_links));
    -- Which features the batch uses. Quotes within values are escaped, so only names match.
    v_any_key CONSTANT boolean := coalesce(strpos(p_links::text, '"key":') > 0, false);
    v_any_unique CONSTANT boolean := coalesce(strpos(p_links::text, '"unique":') > 0, false);
    v_any_debounce CONSTANT boolean := coalesce(strpos(p_links::text, '"after_id":') > 0, false);
    v_any_capacity CONSTANT boolean := coalesce(strpos(p_links::text, '"capacity":') > 0, false);
    v_any_limit CONSTANT boolean := strpos(p_shapes::text, '"limits":"') > 0;
    v_any_order CONSTANT boolean := v_any_limit AND strpos(p_shapes::text, E'"ordered\\":true') > 0;
    v_any_turn CONSTANT boolean := coalesce(strpos(p_links::text, '"fair_key":') > 0, false)
        OR taskmq.has_fair_line(p_shapes);
    v_new text[] := p_ids;  -- by position: the id of a job to store, or NULL
    v_unknown text[];  -- the same before keys were looked at
    v_targets text[];  -- by position: the job that a unique call is merged into
    v_can_postpone boolean;
    v_postponed text[] := '{}';  -- the kinds of keys that are looked at after the commit
    v_stored_parents text[];  -- dependencies outside the batch
    v_created text[];
    v_seqs bigint[];  -- by position; 0 for a job that was not stored
    v_detail text;
    v_timeout text;
    v_queues text[] := '{}';
    v_ended text[] := '{}';
BEGIN
    IF v_any_key OR v_any_unique OR v_any_capacity OR p_children IS NOT NULL THEN
        v_new := taskmq.first_occurrences(p_ids, ARRAY(
            SELECT id FROM unnest(p_ids) AS given (id)
            WHERE NOT EXISTS (SELECT 1 FROM taskmq.jobs WHERE jobs.id = given.id OFFSET 0)));
    END IF;
    v_unknown := v_new;
    IF v_any_order AND v_any_unique THEN
        v_links := taskmq.with_order_gates(v_links, p_shape, p_shapes);
    END IF;

    -- Keys. A job without dependencies can be stored first, and have its keys looked at later.
    v_can_postpone := p_children IS NULL OR NOT (v_any_key OR v_any_unique) OR NOT EXISTS (
        SELECT 1 FROM unnest(p_children) AS child WHERE v_links[child]::jsonb ?| '{key,unique}');
    IF v_in_transaction AND (v_any_key OR v_any_unique) THEN
        PERFORM pg_advisory_xact_lock_shared(hashtext('taskmq'), {CALLERS_CLAIMS_LOCK});
    END IF;
    IF v_any_key AND v_must_not_block AND v_can_postpone THEN
        v_new := taskmq.try_to_take_keys(p_now, v_new, v_links, p_key_wait, v_in_transaction);
    ELSIF v_any_key THEN
        v_new := taskmq.take_keys(p_now, v_new, v_links, p_key_wait);
    END IF;
    IF v_new IS NULL THEN
        v_new := v_unknown;
        v_postponed := '{key,unique}';
    ELSIF v_new IS DISTINCT FROM v_unknown THEN
        BEGIN  -- it writes nothing, so it needs no transaction id
            PERFORM taskmq.check_key_conflicts(v_unknown, v_new, v_links);
        EXCEPTION WHEN SQLSTATE 'TQ001' THEN
            IF NOT v_in_transaction THEN
                RAISE;
            END IF;
            GET STACKED DIAGNOSTICS v_detail = PG_EXCEPTION_DETAIL;
            PERFORM taskmq.return_keys(v_new, v_links);
            RETURN taskmq.refusal(SQLSTATE, SQLERRM, v_detail);
        END;
    END IF;
    IF NOT v_any_unique OR cardinality(v_postponed) > 0 THEN
        NULL;
    ELSIF v_must_not_block AND v_can_postpone THEN
        v_targets := taskmq.try_to_merge_calls(p_now, v_new, v_links, v_in_transaction);
        v_postponed := CASE WHEN v_targets IS NULL THEN '{unique}'::text[] ELSE '{}' END;
    ELSIF NOT taskmq.await_unique_keys(p_now, v_new, v_links, p_key_wait, v_can_postpone) THEN
        v_postponed := '{unique}';
    ELSE
        IF (v_any_debounce OR v_any_limit AND NOT v_is_large) AND NOT v_must_not_block THEN
            p_alone := taskmq.lock_store(p_alone);
            p_has_lock := true;
        END IF;
        v_targets := taskmq.merge_calls(p_now, v_new, v_links, v_in_transaction, v_in_transaction);
    END IF;
    IF v_targets IS NOT NULL THEN
        v_new := ARRAY(SELECT CASE WHEN target IS NULL THEN id END FROM unnest(v_new, v_targets) AS job (id, target));
        IF v_any_key THEN
            UPDATE taskmq.keys SET job_id = target FROM unnest(v_targets, v_links) AS job (target, link)
            WHERE key = ANY (ARRAY[link->>'key']) AND target IS NOT NULL;
            PERFORM taskmq.record_key_ttl(link->>'key', target, (link->>'key_ttl')::double precision, NULL)
            FROM unnest(v_targets, v_links) AS job (target, link) WHERE target IS NOT NULL AND link->>'key' IS NOT NULL;
        END IF;
    END IF;

    -- Checks that involve stored jobs.
    IF p_children IS NOT NULL THEN
        v_stored_parents := taskmq.parents_outside(v_new, p_children, p_parents);
    END IF;
    IF (v_any_capacity OR v_stored_parents IS NOT NULL) AND NOT v_in_transaction AND NOT p_has_lock THEN
        p_alone := taskmq.lock_store(p_alone);
        p_has_lock := true;
    END IF;
    IF v_any_capacity OR v_stored_parents IS NOT NULL THEN
        BEGIN
            IF v_stored_parents IS NOT NULL THEN
                PERFORM taskmq.lock_parents(v_stored_parents, v_new, p_children, p_parents, v_in_transaction);
            END IF;
            IF v_any_capacity THEN
                SELECT * INTO v_queues, v_ended
                FROM taskmq.enforce_capacities(p_now, v_new, p_shape, p_shapes, v_links, p_children, v_in_transaction);
            END IF;
        EXCEPTION WHEN SQLSTATE 'TQ002' OR SQLSTATE 'TQ003' THEN
            IF NOT v_in_transaction OR v_any_unique THEN
                RAISE;
            END IF;
            GET STACKED DIAGNOSTICS v_detail = PG_EXCEPTION_DETAIL;
            PERFORM taskmq.return_keys(v_new, v_links);
            RETURN taskmq.refusal(SQLSTATE, SQLERRM, v_detail);
        END;
    END IF;

    IF v_any_order AND v_in_transaction THEN
        PERFORM pg_advisory_xact_lock_shared(hashtext('taskmq'), {CALLERS_ORDER_LOCK});  -- see `raise_order_floor`
    END IF;

    -- The jobs. A caller's transaction may be storing one of the ids.
    v_timeout := taskmq.swap_lock_timeout(CASE WHEN p_has_lock AND NOT v_is_large THEN '{BRIEF_WAIT}' END);
    v_created := taskmq.insert_jobs(p_now, v_new, p_shape, p_shapes, p_ends, p_data, v_in_transaction);
    PERFORM taskmq.swap_lock_timeout(v_timeout);
    IF v_created IS NOT NULL THEN
        v_new := taskmq.first_occurrences(v_new, v_created);
    END IF;
    IF p_children IS NOT NULL OR v_any_turn OR v_any_limit THEN
        v_seqs := ARRAY(
            SELECT coalesce((SELECT seq FROM taskmq.jobs WHERE jobs.id = job.id), 0) FROM unnest(v_new) AS job (id));
    END IF;
    IF p_children IS NOT NULL THEN
        SELECT * INTO v_queues, v_ended FROM taskmq.link_dependencies(
            p_now, v_seqs, p_children, p_parents, v_stored_parents, v_in_transaction, v_queues, v_ended);
    END IF;
    IF cardinality(v_postponed) > 0 THEN
        PERFORM taskmq.defer_merges(p_now, v_new, v_links, v_postponed, CASE WHEN NOT v_in_transaction THEN p_now END);
    END IF;

    -- Fair turns and limits. A large batch does most of this work before it takes the lock.
    IF v_any_order THEN
        PERFORM taskmq.join_order(v_seqs, v_in_transaction);
    END IF;
    IF (v_any_turn OR v_any_limit) AND NOT v_in_transaction AND NOT v_is_large THEN
        PERFORM taskmq.lock_exclusively(p_has_lock);
    END IF;
    IF v_any_turn THEN
        PERFORM taskmq.assign_turns(
            v_seqs, ARRAY(SELECT link->>'fair_key' FROM unnest(v_links) AS link),
            ARRAY(SELECT (link->>'fair_weight')::double precision FROM unnest(v_links) AS link));
    END IF;
    IF v_any_limit AND v_in_transaction THEN
        PERFORM taskmq.mark_representatives(v_seqs);
    ELSIF v_any_limit THEN
        PERFORM taskmq.hold_new_jobs(v_seqs, p_now);
    END IF;
    IF (v_any_turn OR v_any_limit) AND NOT v_in_transaction THEN
        PERFORM taskmq.finish_placing(v_seqs, p_now, v_any_turn, v_is_large, p_has_lock);
    END IF;
    IF v_any_order AND NOT v_in_transaction THEN
        v_queues := v_queues || taskmq.finish_joining(v_seqs);
    END IF;

    IF v_targets IS NOT NULL AND v_in_transaction THEN
        PERFORM taskmq.add_pending_calls(p_now, v_targets, v_links, p_ends, p_data);
    ELSIF v_targets IS NOT NULL THEN
        IF v_any_debounce THEN
            v_queues := v_queues || taskmq.debounce_targets(p_now, v_targets, v_links, p_ends, p_data);
        END IF;
        v_queues := v_queues || taskmq.widen_targets(p_now, v_targets, v_links);
    END IF;
    IF v_in_transaction OR array_remove(v_new, NULL) <> '{}' THEN  -- a merged job is locked until the commit
        v_queues := v_queues || ARRAY(SELECT DISTINCT value->>'queue' FROM json_array_elements(p_shapes));
    END IF;
    IF v_in_transaction THEN
        PERFORM taskmq.announce_within(queue) FROM unnest(taskmq.distinct_names(v_queues)) AS queue;
        IF cardinality(v_ended) > 0 AND taskmq.allows_two_phase_commit() THEN
            PERFORM taskmq.defer(p_now, json_build_object('do', 'announce', 'jobs', v_ended::text));
        ELSIF cardinality(v_ended) > 0 AND taskmq.is_held({JOB_LISTENERS_LOCK}) THEN
            PERFORM pg_notify('taskmq' || '.jobs', taskmq.payload_of('', v_ended));
        END IF;
    ELSE
        PERFORM taskmq.announce('w', v_queues, v_ended);
    END IF;
    IF array_position(v_new, NULL) IS NULL THEN
        RETURN NULL;
    END IF;
    RETURN (
        SELECT json_agg(json_build_array(coalesce(
            new, target, (SELECT job_id FROM taskmq.keys WHERE key = link->>'key' AND unknown IS NOT NULL), id
        ), new IS NOT NULL))
        FROM unnest(p_ids, v_new, v_unknown, v_targets, v_links) AS job (id, new, unknown, target, link));
END $$;
