-- Deferred work: changes that a transaction leaves to later ones, because it is a caller's and must not
-- lock shared rows, or because they are too many for one transaction.
--
-- Each item is a row of `documents` with the kind '{DEFERRED_KIND}'. Its name starts with its due time,
-- and its data is a JSON object, whose `do` is one of:
--   merge      look at the keys in `link`, then queue `job` or make it follow the job that has the key
--   link       these `jobs` have new dependents, and may have ended
--   propagate  these `jobs` were dropped: update their dependents, and refill `lanes`
--   announce   tell the listeners that these `jobs` have ended
--   skip       skip these `seqs`, which depend on a lost job
--   revoke     revoke these `jobs` of a workflow that has failed
--   resume     end the pause that kept this `workflow` from running while it was being revoked
--   declare    store the calls from SQL that wait for the declaration of this `task`
--   unblock    put the items of the kind `group` back, once one of these `transactions` has ended,
--              or else after 20 ms for each item: another transaction may have taken over the key
-- Exchanges and maintenance do the items that are due, under the exclusive lock.
--
-- An item that a caller's transaction blocks is not tried again and again. It is set aside with the others
-- that the same transactions may be blocking, and one `unblock` item watches those.

CREATE OR REPLACE FUNCTION taskmq.defer(p_due_at double precision, p_item json) RETURNS void LANGUAGE sql AS $$
    INSERT INTO taskmq.documents (kind, name, data, revision) VALUES (
        '{DEFERRED_KIND}',
        lpad(floor(p_due_at * 1000)::bigint::text, 16, '0') || lpad(nextval('taskmq.handouts_id_seq')::text, 19, '0'),
        convert_to(p_item::text, 'UTF8'), '')
$$;

-- When the first item is due; NULL if there is none.
CREATE OR REPLACE FUNCTION taskmq.next_deferred_at() RETURNS double precision LANGUAGE plpgsql AS $$
BEGIN
    RETURN (
        SELECT left(name, 16)::double precision / 1000 FROM taskmq.documents
        WHERE kind = '{DEFERRED_KIND}' ORDER BY name LIMIT 1);
END $$;

CREATE OR REPLACE FUNCTION taskmq.has_deferred_work(p_now double precision) RETURNS boolean LANGUAGE sql AS $$
    SELECT coalesce(taskmq.next_deferred_at() <= taskmq.instant(p_now), false)
$$;

-- Make new jobs wait until the store has looked at their keys. `p_kinds` has 'key', 'unique' or both.
-- See `merge_job` for `p_seen_at`.
CREATE OR REPLACE FUNCTION taskmq.defer_merges(
    p_now double precision, p_ids text[], p_links json[], p_kinds text[], p_seen_at double precision
) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    r record;
BEGIN
    FOR r IN
        SELECT id, link FROM unnest(p_ids, p_links) AS job (id, link)
        WHERE id IS NOT NULL AND link::jsonb ?| p_kinds
    LOOP
        UPDATE taskmq.jobs SET phase = {WAITING}, state = 'WAITING' WHERE id = r.id;
        PERFORM taskmq.defer(p_now, json_build_object(
            'do', 'merge', 'job', r.id, 'seen_at', p_seen_at,
            'link', CASE WHEN 'key' = ANY (p_kinds) THEN r.link::jsonb ELSE r.link::jsonb - 'key' END));
    END LOOP;
END $$;

-- Look at the keys of a job that waits for that. If another job has one, this job follows it: it does
-- not run, and gets the other's result. Raises lock_not_available while a transaction holds the key.
-- `p_seen_at` is a time at which the caller's data was committed, if one is known.
CREATE OR REPLACE FUNCTION taskmq.merge_job(
    p_id text, p_link json, p_seen_at double precision, p_now double precision, INOUT queues text[], INOUT ended text[]
) LANGUAGE plpgsql AS $$
DECLARE
    r taskmq.jobs;
    v_target text;
    v_holder text;
    v_has_last_arguments boolean;  -- this is the latest call of a debounced key
BEGIN
    SELECT * INTO r FROM taskmq.jobs WHERE id = p_id AND phase + 0 = {WAITING} AND delegated_to IS NULL;
    IF NOT FOUND THEN
        RETURN;
    END IF;
    BEGIN
        IF p_link->>'key' IS NOT NULL AND (taskmq.take_keys(p_now, ARRAY[p_id], ARRAY[p_link], '{NO_WAIT}'))[1] IS NULL THEN
            PERFORM taskmq.check_key_conflicts(ARRAY[p_id], ARRAY[NULL::text], ARRAY[p_link]);
            v_target := (SELECT nullif(job_id, p_id) FROM taskmq.keys WHERE key = p_link->>'key');
        ELSIF p_link->>'key' IS NOT NULL THEN
            PERFORM taskmq.record_key_ttl(p_link->>'key', p_id, (p_link->>'key_ttl')::double precision, NULL);
        END IF;
    EXCEPTION WHEN SQLSTATE 'TQ001' THEN
        PERFORM taskmq.save(taskmq.dead_letter(r, 'key_conflict', p_now, NULL, '"key_conflict"'));
        PERFORM taskmq.reorder(ARRAY[r.seq]);
        SELECT * INTO queues, ended FROM taskmq.propagate_failure(ARRAY[p_id], p_now, queues, ended || p_id);
        RETURN;
    END;
    IF v_target IS NULL AND p_link->>'unique' IS NOT NULL THEN
        IF taskmq.is_ordered(r.limits) THEN
            p_link := p_link::jsonb || jsonb_build_object('order', taskmq.order_gate(r.limits), 'position', r.seq);
        END IF;
        PERFORM taskmq.lock_unique_keys(r.enqueued_at, ARRAY[p_id], ARRAY[p_link], '{NO_WAIT}');
        SELECT job_id, p_link->>'after_id' IS NOT NULL AND expires_at <= r.enqueued_at + {UNIQUE_CHECK_INTERVAL}
        INTO v_holder, v_has_last_arguments FROM taskmq.keys WHERE key = p_link->>'unique';
        -- A job that started after that does this call's work, even if it retries or sleeps first. One
        -- that has only resumed does not: its earlier steps are not repeated.
        v_target := (SELECT id FROM taskmq.jobs WHERE id = v_holder AND NOT v_has_last_arguments
            AND NOT taskmq.is_excluded(id, p_link)
            AND (p_link->>'order' IS NULL OR taskmq.is_adjacent(id, p_link->>'order', r.seq))
            AND started_at >= p_seen_at AND (finished_at IS NULL OR state = 'SUCCEEDED') AND cancel_requested = 0
            AND (deliveries = 1 OR deliveries <= attempt
                AND NOT EXISTS (SELECT 1 FROM taskmq.documents WHERE kind = '{JOB_KIND_PREFIX}' || v_holder)));
        IF v_target IS NULL THEN
            v_target := nullif((taskmq.merge_calls(p_now, ARRAY[p_id], ARRAY[p_link], false, false))[1], p_id);
            queues := queues || taskmq.widen_targets(p_now, ARRAY[v_target], ARRAY[p_link]);
        END IF;
        IF v_target IS NOT NULL AND v_has_last_arguments THEN
            queues := queues || taskmq.debounce_job(p_now, v_target, p_link, r.envelope);
        END IF;
    END IF;
    IF v_target IS NULL THEN
        queues := queues || taskmq.queue_met(ARRAY[r.seq], p_now);
        RETURN;
    END IF;
    PERFORM taskmq.lock_jobs(ARRAY[v_target], 'SHARE');
    PERFORM taskmq.wake(p_now, v_target, array_agg(name), array_agg(data), false)  -- signals sent meanwhile
    FROM taskmq.documents WHERE kind = '{JOB_KIND_PREFIX}' || p_id HAVING count(*) > 0;
    PERFORM taskmq.refund_turns(ARRAY[r.seq]);
    UPDATE taskmq.jobs SET expires_at = NULL WHERE seq = r.seq;
    SELECT * INTO queues, ended FROM taskmq.follow_job(r.seq, v_target, p_now, queues, ended);
    PERFORM taskmq.reorder(ARRAY[r.seq]);
END $$;

-- The other transactions that have written or locked keys or jobs.
CREATE OR REPLACE FUNCTION taskmq.locking_transactions() RETURNS text[] LANGUAGE sql AS $$
    SELECT ARRAY(
        SELECT DISTINCT virtualtransaction FROM pg_locks
        WHERE database = (SELECT oid FROM pg_database WHERE datname = current_database())
        AND relation IN ('taskmq.keys'::regclass, 'taskmq.jobs'::regclass)
        AND mode IN ('RowShareLock', 'RowExclusiveLock') AND pid IS DISTINCT FROM pg_backend_pid() ORDER BY 1)
$$;

-- Do one item. Raises lock_not_available if a caller's transaction is in its way.
CREATE OR REPLACE FUNCTION taskmq.run_deferred_item(
    p_item json, p_now double precision, INOUT queues text[], INOUT ended text[], INOUT lanes taskmq.lane[]
) LANGUAGE plpgsql AS $$
DECLARE
    v_jobs text[] := p_item->>'jobs';
BEGIN
    CASE p_item->>'do'
        WHEN 'merge' THEN
            SELECT * INTO queues, ended FROM taskmq.merge_job(
                p_item->>'job', p_item->'link', (p_item->>'seen_at')::double precision, p_now, queues, ended);
        WHEN 'link' THEN
            PERFORM taskmq.lock_jobs(v_jobs, 'SHARE');
            SELECT * INTO queues, ended FROM taskmq.resolve_new_edges(v_jobs, p_now, queues, ended);
        WHEN 'propagate' THEN
            SELECT * INTO queues, ended FROM taskmq.resolve_new_edges(v_jobs, p_now, queues, ended);
            lanes := lanes || (p_item->>'lanes')::taskmq.lane[];
        WHEN 'announce' THEN
            ended := ended || v_jobs;
        WHEN 'skip' THEN
            v_jobs := taskmq.skip_jobs((p_item->>'seqs')::bigint[], p_now);
            IF v_jobs IS NOT NULL THEN
                SELECT * INTO queues, ended FROM taskmq.propagate_failure(v_jobs, p_now, queues, ended || v_jobs);
            END IF;
        WHEN 'revoke' THEN
            SELECT revoked.queues, revoked.ended, revoked.lanes INTO queues, ended, lanes
            FROM taskmq.revoke_jobs(p_now, v_jobs, 1, 'workflow', queues, ended, lanes) AS revoked;
        WHEN 'declare' THEN
            SELECT * INTO queues, ended FROM taskmq.apply_declaration(p_item->>'task', p_now, queues, ended);
        WHEN 'unblock' THEN
            IF p_item->>'transactions' <> '{}' AND (p_item->>'transactions')::text[] <@ taskmq.locking_transactions()
                AND p_now < (p_item->>'since')::double precision
                    + 0.02 * (SELECT count(*) FROM taskmq.documents WHERE kind = p_item->>'group')
            THEN
                PERFORM taskmq.defer(p_now + {LOCKED_JOB_PAUSE}, p_item);
            ELSE
                UPDATE taskmq.documents SET kind = '{DEFERRED_KIND}' WHERE kind = p_item->>'group';
            END IF;
        WHEN 'resume' THEN
            queues := queues || taskmq.end_pause(p_item->>'workflow');
    END CASE;
END $$;

-- Set a blocked item aside. `p_open` are the transactions that may be blocking it; those that were not open
-- at its last attempt are unlikely to be.
CREATE OR REPLACE FUNCTION taskmq.set_aside(p_name text, p_item jsonb, p_open text[], p_now double precision)
RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    v_suspects CONSTANT text[] := coalesce(
        (SELECT array_agg(one ORDER BY one) FROM unnest(p_open) AS one WHERE p_item->'suspects' ? one), p_open);
    v_group CONSTANT text := '{BLOCKED_KIND_PREFIX}' || hashtextextended(v_suspects::text, 0);
BEGIN
    IF NOT EXISTS (SELECT 1 FROM taskmq.documents WHERE kind = v_group) THEN
        PERFORM taskmq.defer(p_now + {LOCKED_JOB_PAUSE}, json_build_object(
            'do', 'unblock', 'group', v_group, 'transactions', v_suspects::text, 'since', p_now));
    END IF;
    INSERT INTO taskmq.documents (kind, name, data, revision) VALUES (v_group, p_name, convert_to(
        (p_item || jsonb_build_object(
            'seen_at', coalesce((p_item->>'seen_at')::double precision, p_now), 'suspects', v_suspects
        ))::text, 'UTF8'), '');
END $$;

-- Do about one slice of the work that is due.
CREATE OR REPLACE FUNCTION taskmq.run_deferred(
    p_now double precision, INOUT queues text[], INOUT ended text[], INOUT lanes taskmq.lane[]
) LANGUAGE plpgsql AS $$
DECLARE
    v_budget integer := {SLICE};  -- in jobs of a bulk item
    v_name text;
    v_item json;
    v_open text[];
BEGIN
    WHILE v_budget > 0 AND taskmq.next_deferred_at() <= p_now LOOP
        DELETE FROM taskmq.documents WHERE kind = '{DEFERRED_KIND}' AND name = (
            SELECT name FROM taskmq.documents WHERE kind = '{DEFERRED_KIND}' ORDER BY name LIMIT 1)
        RETURNING name, convert_from(data, 'UTF8')::json INTO v_name, v_item;
        BEGIN
            SELECT * INTO queues, ended, lanes FROM taskmq.run_deferred_item(v_item, p_now, queues, ended, lanes);
            v_budget := v_budget - CASE WHEN v_item->>'do' IN ('skip', 'revoke') THEN {SLICE} ELSE {SLICE} / 50 END;
        EXCEPTION WHEN lock_not_available THEN
            v_open := coalesce(v_open, taskmq.locking_transactions());
            PERFORM taskmq.set_aside(v_name, v_item::jsonb, v_open, p_now);
            v_budget := v_budget - {SLICE} / 20;
        END;
    END LOOP;
END $$;

-- Do one slice in a transaction of its own. Returns whether more is due.
CREATE OR REPLACE FUNCTION taskmq.run_deferred_slice(p_now double precision) RETURNS boolean LANGUAGE plpgsql
SET plan_cache_mode = force_generic_plan SET enable_seqscan = off SET enable_bitmapscan = off
SET enable_hashjoin = off SET enable_mergejoin = off SET jit = off AS $$
DECLARE
    v_queues text[];
    v_ended text[];
    v_lanes taskmq.lane[];
BEGIN
    PERFORM taskmq.lock_store(true);
    p_now := taskmq.instant(p_now);
    SELECT * INTO v_queues, v_ended, v_lanes FROM taskmq.run_deferred(p_now, '{}', '{}', '{}');
    PERFORM taskmq.announce('w', v_queues || taskmq.refilled_queues(v_lanes, p_now), v_ended);
    RETURN taskmq.has_deferred_work(p_now);
END $$;
