-- Process expired leases and expired jobs, before reserving and during maintenance.

-- Reclaim running jobs. `dropped` has [id, task, queue, reason] for each that this ends.
CREATE OR REPLACE FUNCTION taskmq.reclaim_jobs(
    p_seqs bigint[], p_now double precision, p_reason_json text, INOUT queues text[], INOUT ended text[],
    INOUT lanes taskmq.lane[], OUT taken integer, OUT dropped json[]
) LANGUAGE plpgsql AS $$
DECLARE
    r taskmq.jobs;
    v_lost text[] := '{}';
    v_freed bigint[] := '{}';
BEGIN
    dropped := '{}';
    taken := 0;
    FOR r IN SELECT * FROM taskmq.jobs WHERE seq = ANY (p_seqs) AND state = 'RUNNING' ORDER BY seq FOR UPDATE LOOP
        taken := taken + 1;
        v_freed := v_freed || r.handout;
        r.parked_reason := NULL;
        r.parked_at := NULL;
        r.park_until := NULL;
        IF r.limits IS NOT NULL THEN
            lanes := lanes || taskmq.lanes_to_refill(r.limits, r.queue, r.priority);
        END IF;
        r := taskmq.lose_delivery(r, 'reclaim', p_now, least(p_now, r.lease_until), p_reason_json);
        PERFORM taskmq.save(r);
        IF r.phase IN ({DEAD}, {FINISHED}) THEN
            dropped := dropped
                || json_build_array(r.id, r.task, r.queue, coalesce(r.dead_reason, 'revoked'));
            v_lost := v_lost || r.id;
        ELSE
            queues := queues || r.queue;
        END IF;
    END LOOP;
    PERFORM taskmq.release_reservations(v_freed);
    IF cardinality(v_lost) > 0 THEN
        SELECT * INTO queues, ended, lanes
        FROM taskmq.handle_losses(v_lost, p_now, queues, ended || v_lost, lanes);
    END IF;
END $$;

-- Postpone the leases that may have ended during an outage. taskmq.transport.lease_grace has the rule
-- and explains the constants.
CREATE OR REPLACE FUNCTION taskmq.grant_grace(p_now double precision) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    -- The statement may have waited for a lock since it read `p_now`, and so may the holders.
    v_now CONSTANT double precision := p_now + extract(epoch FROM clock_timestamp() - statement_timestamp());
    v_record_ttl CONSTANT double precision := 30 * 86400;
    v_covered CONSTANT double precision := coalesce(
        (SELECT expires_at FROM taskmq.leases WHERE name = 'taskmq:last-grace'), 0) - v_record_ttl + 0.001;
    v_period double precision;
    v_ended_at double precision;
    v_until double precision;
    v_handouts bigint[];
BEGIN
    SELECT max(holder.period), min(overdue.ended_at) INTO v_period, v_ended_at
    FROM (
        SELECT worker, min(due_at) AS ended_at FROM taskmq.handouts
        WHERE due_at > v_covered AND due_at <= p_now GROUP BY worker
    ) AS overdue
    CROSS JOIN LATERAL (
        SELECT substring(record FROM '"lease_grace":([0-9.e+-]+)')::double precision AS period
        FROM taskmq.workers WHERE id = overdue.worker OFFSET 0
    ) AS holder
    WHERE holder.period IS NOT NULL;
    IF v_now - v_ended_at > least(0.5, v_period / 4) THEN
        v_until := v_now + v_period;
    ELSIF v_period IS NOT NULL THEN
        SELECT expires_at INTO v_until FROM taskmq.leases WHERE name = 'taskmq:reconnected' AND expires_at > v_now;
    END IF;
    IF v_until IS NULL THEN
        RETURN;
    END IF;
    PERFORM taskmq.require_exclusive_lock();  -- or another sweep would reclaim before this commits
    v_handouts := ARRAY(
        SELECT id FROM taskmq.handouts WHERE due_at > v_covered AND due_at < v_until ORDER BY id FOR UPDATE);
    UPDATE taskmq.handouts SET due_at = v_until WHERE id = ANY (v_handouts);
    UPDATE taskmq.jobs SET lease_until = v_until WHERE seq = ANY (ARRAY(
        SELECT jobs.seq
        FROM taskmq.handouts
        CROSS JOIN LATERAL unnest(handouts.seqs) AS place
        JOIN taskmq.jobs
            ON jobs.seq = ANY (ARRAY[place]) AND jobs.state = 'RUNNING' AND jobs.handout = handouts.id
        WHERE handouts.id = ANY (v_handouts) FOR UPDATE OF jobs SKIP LOCKED));
    INSERT INTO taskmq.leases (name, owner, expires_at)
    VALUES ('taskmq:last-grace', 'taskmq', v_until + v_record_ttl)
    ON CONFLICT (name) DO UPDATE SET expires_at = excluded.expires_at;
END $$;

-- Reclaim the jobs of these queues (NULL: all) whose lease has ended.
CREATE OR REPLACE FUNCTION taskmq.reclaim_overdue(
    p_queues text[], p_now double precision, p_limit integer, INOUT queues text[],
    INOUT ended text[], INOUT lanes taskmq.lane[], OUT taken integer, OUT dropped json[]
) LANGUAGE plpgsql AS $$
DECLARE
    v_seqs bigint[];
BEGIN
    taken := 0;
    dropped := '{}';
    IF NOT EXISTS (
        SELECT 1 FROM taskmq.handouts WHERE due_at <= p_now AND (p_queues IS NULL OR queue = ANY (p_queues))
    ) THEN
        RETURN;
    END IF;
    PERFORM taskmq.grant_grace(p_now);
    WITH found AS (
        SELECT jobs.seq
        FROM taskmq.handouts
        CROSS JOIN LATERAL unnest(handouts.seqs) AS place
        JOIN taskmq.jobs
            ON jobs.seq = ANY (ARRAY[place]) AND jobs.state = 'RUNNING' AND jobs.handout = handouts.id
        WHERE handouts.due_at <= p_now AND (p_queues IS NULL OR handouts.queue = ANY (p_queues))
        ORDER BY handouts.due_at LIMIT p_limit FOR UPDATE OF jobs SKIP LOCKED
    )
    SELECT array_agg(seq) INTO v_seqs FROM found;
    IF v_seqs IS NOT NULL THEN
        SELECT * INTO queues, ended, lanes, taken, dropped
        FROM taskmq.reclaim_jobs(v_seqs, p_now, '"its lease ended"', queues, ended, lanes);
    END IF;
END $$;

-- Expire the jobs of these queues (NULL: all) that did not start in time.
CREATE OR REPLACE FUNCTION taskmq.drop_expired(
    p_queues text[], p_now double precision, p_limit integer, INOUT queues text[],
    INOUT ended text[], INOUT lanes taskmq.lane[], OUT dropped json[]
) LANGUAGE plpgsql AS $$
DECLARE
    v_seqs bigint[];
    v_ids text[];
BEGIN
    SELECT array_agg(seq), array_agg(id), coalesce(array_agg(json_build_array(id, task, queue, 'expired')), '{}')
    INTO v_seqs, v_ids, dropped
    FROM (
        SELECT seq, id, task, queue FROM taskmq.jobs
        WHERE phase IN ({HELD}, {WAITING}, {READY}, {DELAYED}) AND expires_at IS NOT NULL AND expires_at <= p_now
        AND (p_queues IS NULL OR queue = ANY (p_queues))
        ORDER BY expires_at LIMIT p_limit FOR UPDATE SKIP LOCKED
    ) AS expired;
    IF v_seqs IS NOT NULL THEN
        lanes := lanes || taskmq.lanes_of_jobs(v_seqs);
        UPDATE taskmq.jobs SET
            phase = {FINISHED}, state = 'EXPIRED', finished_at = p_now, purge_at = p_now + result_ttl,
            gate = NULL, parked_reason = NULL, parked_at = NULL, park_until = NULL
        WHERE seq = ANY (v_seqs);
        PERFORM taskmq.refund_turns(v_seqs);
        PERFORM taskmq.reorder(v_seqs);
        SELECT * INTO queues, ended, lanes
        FROM taskmq.handle_losses(v_ids, p_now, queues, ended || v_ids, lanes);
    END IF;
END $$;
