-- Change when a job is due. See taskmq.transport.Rescheduling, and taskmq.transport.rescheduling for the rules.
--
-- `p_new` is the envelope `p_old` with the new eta. It is not stored if a debounced call or a retry has
-- replaced `p_old` since the client read it.
CREATE OR REPLACE FUNCTION taskmq.reschedule(
    p_now double precision, p_id text, p_eta double precision, p_old bytea, p_new bytea
) RETURNS boolean LANGUAGE plpgsql
SET plan_cache_mode = force_generic_plan SET enable_seqscan = off SET enable_bitmapscan = off SET jit = off AS $$
DECLARE
    r taskmq.jobs;
    v_lanes taskmq.lane[];
BEGIN
    PERFORM taskmq.lock_store(true);
    PERFORM taskmq.lock_jobs(ARRAY[p_id], 'NO KEY UPDATE');
    p_now := taskmq.instant(p_now);
    p_eta := greatest(p_now, p_eta);
    SELECT * INTO r FROM taskmq.jobs WHERE id = p_id;
    IF NOT FOUND OR r.state NOT IN ('QUEUED', 'RETRYING', 'WAITING')
        OR r.state = 'QUEUED' AND r.deliveries >= r.attempt + r.reclaims
        OR r.delegated_to IS NOT NULL OR r.visible_at = {ON_HOLD} OR r.expires_at <= p_eta
    THEN
        RETURN false;
    END IF;
    IF r.envelope = p_old THEN
        r.envelope := p_new;
    END IF;
    IF starts_with(r.queue, '{UNDECLARED_PREFIX}') THEN  -- `apply_declaration` reads the envelope
        PERFORM taskmq.save(r);
    ELSIF r.state = 'WAITING' THEN
        r.visible_at := p_eta;
        PERFORM taskmq.save(r);
    ELSIF greatest(r.visible_at, p_eta) > p_now THEN
        v_lanes := taskmq.lanes_of_jobs(ARRAY[r.seq]);
        r.parked_reason := NULL;
        r.parked_at := NULL;
        r.park_until := NULL;
        PERFORM taskmq.save(taskmq.requeue_job(r, r.state, p_eta, p_now));
        PERFORM taskmq.announce('w', r.queue || taskmq.refilled_queues(v_lanes, p_now), NULL);
    END IF;
    RETURN true;
END $$;
