-- Notify workers and other listeners of commits. standby.py is the worker's side, and ADR 45 the design.
--
-- NOTIFY is expensive: it wakes every listening session, whatever its channel, and commits that notify
-- wait for each other's disk flush. So few sessions listen, and a writer notifies only if one does.
-- Sessions declare their roles with advisory locks:
--
--   listener lock  One for each of the channels `queues`, `jobs` and `kinds`. Its listeners share it.
--   standby slot   Each queue has {STANDBY_SLOTS}. An idle worker that holds one listens on the channel `work`.
--   poller lock    Each queue has one. Its holder checks the queue every few milliseconds, so the
--                  application's own transactions need not notify.
--   silent lock    Shared by silent writers: open transactions that have added a job and may not notify.
--                  A worker that finds it held polls until it is free. Queues are hashed to {SILENT_LOCKS} such locks.
--
-- No wake-up is lost when a worker becomes idle during a writer's transaction. The writer takes the silent
-- lock and then tests the slots. The worker takes a slot and then tests the silent lock. So at least one
-- of them sees the other.
--
-- A transaction that has notified cannot be prepared, and nothing tells whether it will be. So on a server
-- that allows two-phase commits, the application's transactions never notify, and idle workers always poll.

CREATE OR REPLACE FUNCTION taskmq.allows_two_phase_commit() RETURNS boolean LANGUAGE sql STABLE AS $$
    SELECT current_setting('max_prepared_transactions') <> '0'
$$;

-- The advisory lock number of a queue's first standby slot. The other slots and the poller lock follow it.
CREATE OR REPLACE FUNCTION taskmq.first_slot_lock(p_queue text) RETURNS integer LANGUAGE sql IMMUTABLE AS $$
    SELECT (hashtext(p_queue) & -16) | (1 << 31)
$$;

-- The advisory lock number of a queue's silent lock.
CREATE OR REPLACE FUNCTION taskmq.silent_lock(p_queue text) RETURNS integer LANGUAGE sql IMMUTABLE AS $$
    SELECT {FIRST_SILENT_LOCK} + (hashtext(p_queue) & ({SILENT_LOCKS} - 1))
$$;

-- Whether another session holds an advisory lock in exclusive mode.
CREATE OR REPLACE FUNCTION taskmq.is_held_exclusively(p_lock integer) RETURNS boolean LANGUAGE sql AS $$
    SELECT CASE WHEN pg_try_advisory_lock_shared(hashtext('taskmq'), p_lock)
        THEN NOT pg_advisory_unlock_shared(hashtext('taskmq'), p_lock) ELSE true END
$$;

-- Whether another session holds an advisory lock in any mode.
CREATE OR REPLACE FUNCTION taskmq.is_held(p_lock integer) RETURNS boolean LANGUAGE sql AS $$
    SELECT CASE WHEN pg_try_advisory_lock(hashtext('taskmq'), p_lock)
        THEN NOT pg_advisory_unlock(hashtext('taskmq'), p_lock) ELSE true END
$$;

-- The standby slots of a queue that other sessions hold, starting at a random one.
CREATE OR REPLACE FUNCTION taskmq.held_slots(p_queue text) RETURNS integer[] LANGUAGE plpgsql AS $$
DECLARE
    v_first CONSTANT integer := taskmq.first_slot_lock(p_queue);
    v_slots integer[] := '{}';
    v_start integer;
BEGIN
    FOR slot IN 0 .. {STANDBY_SLOTS} - 1 LOOP
        IF taskmq.is_held_exclusively(v_first + slot) THEN
            v_slots := v_slots || slot;
        END IF;
    END LOOP;
    IF cardinality(v_slots) < 2 THEN
        RETURN v_slots;
    END IF;
    -- The clock, because random() would use up the numbers of a caller's session.
    v_start := date_part('microseconds', clock_timestamp())::integer % cardinality(v_slots);
    RETURN v_slots[v_start + 1:] || v_slots[:v_start];
END $$;

-- Notify the idle workers of a queue, or of all queues if `p_queue` is NULL. The holder of the first of
-- `p_slots` acts at once. The others check the queue a little later, in case that worker is frozen. If
-- `p_slots` is empty, all check at once. `p_kind` tells the first holder what to do:
--   job        reserve a job
--   contended  reserve a job and become the poller, because several transactions are notifying at once
--   check      check the queue, because another worker has stopped watching it
CREATE OR REPLACE FUNCTION taskmq.notify_workers(p_kind text, p_queue text, p_slots integer[])
RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    PERFORM pg_notify('taskmq' || '.work', json_build_array(p_kind, p_queue, p_slots)::text);
END $$;

-- Wake one idle worker of a queue that has a new ready or delayed job.
CREATE OR REPLACE FUNCTION taskmq.wake_worker(p_queue text) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    v_slots integer[];
BEGIN
    PERFORM pg_advisory_xact_lock_shared(hashtext('taskmq'), taskmq.silent_lock(p_queue));
    v_slots := taskmq.held_slots(p_queue);
    IF cardinality(v_slots) > 0 THEN
        PERFORM taskmq.notify_workers('job', p_queue, v_slots);
    END IF;
END $$;

-- The payload of the channels `queues` and `jobs`. It is empty, which means "all", if the names exceed
-- the server's limit.
CREATE OR REPLACE FUNCTION taskmq.payload_of(p_prefix text, p_names text[]) RETURNS text LANGUAGE plpgsql AS $$
DECLARE
    v_text CONSTANT text := p_prefix || array_to_json(p_names)::text;
BEGIN
    RETURN CASE WHEN octet_length(v_text) < {MAX_NOTIFY_BYTES} THEN v_text ELSE '' END;
END $$;

CREATE OR REPLACE FUNCTION taskmq.distinct_names(p_names text[]) RETURNS text[] LANGUAGE plpgsql AS $$
BEGIN
    IF p_names[1] = ALL (p_names) THEN
        RETURN p_names[:1];
    END IF;
    RETURN ARRAY(SELECT DISTINCT unnest(p_names));
END $$;

-- Notify the listeners of changed queues and of ended jobs. If this transaction gets a channel's listener
-- lock, nobody listens and the channel is skipped. A new listener then waits for that lock until the commit,
-- so it cannot miss the change. `p_kind` is 'r' if jobs were only reserved, and otherwise 'w'.
CREATE OR REPLACE FUNCTION taskmq.notify_listeners(p_kind text, p_queues text[], p_ended text[])
RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    IF cardinality(p_queues) > 0 AND NOT pg_try_advisory_xact_lock(hashtext('taskmq'), {QUEUE_LISTENERS_LOCK}) THEN
        PERFORM pg_notify('taskmq' || '.queues', taskmq.payload_of(p_kind, taskmq.distinct_names(p_queues)));
    END IF;
    IF cardinality(p_ended) > 0 AND NOT pg_try_advisory_xact_lock(hashtext('taskmq'), {JOB_LISTENERS_LOCK}) THEN
        PERFORM pg_notify('taskmq' || '.jobs', taskmq.payload_of('', p_ended));
    END IF;
END $$;

-- Wake one idle worker of each queue.
CREATE OR REPLACE FUNCTION taskmq.wake_workers(p_queues text[]) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    v_queue text;
BEGIN
    IF coalesce(cardinality(p_queues), 0) = 0 THEN
        RETURN;
    END IF;
    p_queues := taskmq.distinct_names(p_queues);
    IF cardinality(p_queues) > {MAX_STANDBY_QUEUES} THEN
        PERFORM taskmq.notify_workers('check', NULL, '{}');
        RETURN;
    END IF;
    FOREACH v_queue IN ARRAY p_queues LOOP
        PERFORM taskmq.wake_worker(v_queue);
    END LOOP;
END $$;

-- Announce queues with a new ready or delayed job, and ended jobs, from the store's own transaction.
CREATE OR REPLACE FUNCTION taskmq.announce(p_kind text, p_queues text[], p_ended text[])
RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    PERFORM taskmq.notify_listeners(p_kind, p_queues, p_ended);
    PERFORM taskmq.wake_workers(p_queues);
END $$;

-- Announce a new job from the application's own transaction. That may stay open for long, so it keeps no
-- listener lock. It notifies if the channel `queues` has a listener, or if the queue has a standby worker
-- and no poller. Otherwise it takes the silent lock and tests once more, since a worker may just have arrived.
CREATE OR REPLACE FUNCTION taskmq.announce_within(p_queue text) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    v_slots integer[];
BEGIN
    IF taskmq.allows_two_phase_commit() THEN
        RETURN;
    END IF;
    FOR attempt IN 1 .. 2 LOOP
        -- Writers hold this lock exclusively while nobody listens.
        IF NOT taskmq.is_held_exclusively({QUEUE_LISTENERS_LOCK}) AND taskmq.is_held({QUEUE_LISTENERS_LOCK}) THEN
            PERFORM pg_notify('taskmq' || '.queues', taskmq.payload_of('w', ARRAY[p_queue]));
            PERFORM taskmq.notify_workers('job', p_queue, taskmq.held_slots(p_queue));
            RETURN;
        END IF;
        IF NOT taskmq.is_held_exclusively(taskmq.first_slot_lock(p_queue) + {STANDBY_SLOTS}) THEN
            v_slots := taskmq.held_slots(p_queue);
            IF cardinality(v_slots) > 0 THEN
                PERFORM taskmq.notify_workers(
                    CASE WHEN pg_try_advisory_xact_lock(hashtext('taskmq'), {NOTIFIER_LOCK})
                    THEN 'job' ELSE 'contended' END, p_queue, v_slots);
                RETURN;
            END IF;
        END IF;
        PERFORM pg_advisory_xact_lock_shared(hashtext('taskmq'), taskmq.silent_lock(p_queue));
    END LOOP;
END $$;

-- Whether a transaction that added jobs to one of these queues without notifying may still be open.
CREATE OR REPLACE FUNCTION taskmq.has_silent_writers(p_queues text[]) RETURNS boolean LANGUAGE sql AS $$
    SELECT taskmq.allows_two_phase_commit()
        OR EXISTS (SELECT 1 FROM unnest(p_queues) AS name WHERE taskmq.is_held(taskmq.silent_lock(name)))
$$;

-- One poll of a worker for one queue:
--   1. Take or release a standby slot and the poller lock. `slot` and `is_poller` say which it holds.
--   2. Check the queue for jobs. A worker that neither holds nor held a lock does so only if `p_must_look`.
--   3. If the worker has become busy, notify the other workers of any job that it cannot take.
-- It also returns:
--   has_silent_writers  the worker must keep polling, because a job may be committed without a notification
--   due_in              seconds until the queue has a ready job; NULL if none is expected
CREATE OR REPLACE FUNCTION taskmq.standby(
    p_queue text, p_wants_slot boolean, p_wants_to_poll boolean, p_must_look boolean, INOUT slot integer,
    INOUT is_poller boolean, OUT has_silent_writers boolean, OUT due_in double precision
) LANGUAGE plpgsql SET plan_cache_mode = force_generic_plan SET enable_bitmapscan = off AS $$
DECLARE
    v_first CONSTANT integer := taskmq.first_slot_lock(p_queue);
    v_poller_lock CONSTANT integer := v_first + {STANDBY_SLOTS};
    v_now CONSTANT double precision := date_part('epoch', clock_timestamp());
    v_was_watching CONSTANT boolean := slot IS NOT NULL OR is_poller;
    v_head record;
    v_others integer[];
BEGIN
    IF p_wants_slot AND slot IS NULL THEN
        FOR candidate IN 0 .. {STANDBY_SLOTS} - 1 LOOP
            IF pg_try_advisory_lock(hashtext('taskmq'), v_first + candidate) THEN
                slot := candidate;
                EXIT;
            END IF;
        END LOOP;
    ELSIF NOT p_wants_slot AND slot IS NOT NULL THEN
        PERFORM pg_advisory_unlock(hashtext('taskmq'), v_first + slot);
        slot := NULL;
    END IF;
    IF p_wants_to_poll AND NOT is_poller THEN
        is_poller := pg_try_advisory_lock(hashtext('taskmq'), v_poller_lock);
    ELSIF NOT p_wants_to_poll AND is_poller THEN
        is_poller := NOT pg_advisory_unlock(hashtext('taskmq'), v_poller_lock);
    END IF;
    IF slot IS NULL AND NOT (is_poller OR v_was_watching OR p_must_look) THEN
        RETURN;
    END IF;

    -- Look at the lock before the jobs: a writer that has released it has committed.
    has_silent_writers := (slot IS NOT NULL OR v_was_watching) AND NOT is_poller
        AND NOT taskmq.is_held_exclusively(v_poller_lock) AND taskmq.is_held(taskmq.silent_lock(p_queue));
    IF NOT EXISTS (SELECT 1 FROM taskmq.paused WHERE queue = p_queue) THEN
        v_head := taskmq.queue_head(p_queue, v_now);
        due_in := CASE WHEN v_head.top IS NOT NULL THEN 0 ELSE least(
            v_head.deadlines[1], v_head.deadlines[2], v_head.deadlines[3], taskmq.next_deferred_at()) - v_now END;
    END IF;

    -- A worker without room passes on what it has seen.
    IF slot IS NULL AND v_was_watching THEN
        v_others := taskmq.held_slots(p_queue);
        IF is_poller THEN
            IF due_in <= 0 AND cardinality(v_others) > 0 THEN
                PERFORM taskmq.notify_workers('job', p_queue, v_others);
            END IF;
        ELSIF due_in <= 0 OR has_silent_writers OR cardinality(v_others) = 0 THEN
            PERFORM taskmq.notify_workers('check', p_queue, v_others);
        END IF;
        has_silent_writers := false;
    END IF;
    has_silent_writers := has_silent_writers OR slot IS NOT NULL AND taskmq.allows_two_phase_commit();
END $$;
