-- Fair scheduling: jobs with different fair keys take turns. taskmq.transports._fair has the algorithm.
--
-- Jobs are scheduled within a line, which is one priority of one queue. They are reserved in the order
-- of `jobs.rank`, the virtual time at which a job's turn starts. A turn lasts {TURN_LENGTH} / weight.
--   lines   the lines that use fair scheduling. `present` is the highest rank reserved so far.
--   turns   each job's key, rank and length. The key is NULL if the job ended without running.
--   served  for each key, the end of its last reserved turn. It outlives the job's row in `turns`.

-- Whether one of a batch's shapes is for a line that uses fair scheduling.
CREATE OR REPLACE FUNCTION taskmq.has_fair_line(p_shapes json) RETURNS boolean LANGUAGE plpgsql AS $$
BEGIN
    IF NOT EXISTS (SELECT 1 FROM taskmq.lines) THEN
        RETURN false;
    END IF;
    RETURN EXISTS (
        SELECT 1 FROM json_to_recordset(p_shapes) AS shape (queue text, priority smallint)
        WHERE EXISTS (
            SELECT 1 FROM taskmq.lines WHERE lines.queue = shape.queue AND lines.priority = shape.priority OFFSET 0));
END $$;

-- Give turns to new jobs, in the given order. A key's next turn starts when its last one ends, but not
-- before the line's present. Jobs without a key share the key '', from the line's first keyed job on.
-- It writes only these jobs' rows, so a caller's transaction can use it.
CREATE OR REPLACE FUNCTION taskmq.assign_turns(p_seqs bigint[], p_keys text[], p_weights double precision[])
RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    WITH new_jobs AS (
        SELECT n, job.seq, job.queue, job.priority, coalesce(key, '') COLLATE "C" AS key,
            greatest(1, round({TURN_LENGTH} / coalesce(weight, 1))::bigint) AS length,
            (SELECT present FROM taskmq.lines WHERE queue = job.queue AND priority = job.priority) AS present,
            count(key) OVER (PARTITION BY job.queue, job.priority ORDER BY n) > 0 AS follows_a_key
        FROM unnest(p_seqs, p_keys, p_weights) WITH ORDINALITY AS given (seq, key, weight, n)
        CROSS JOIN LATERAL (SELECT seq, queue, priority FROM taskmq.jobs WHERE seq = given.seq OFFSET 0) AS job
    ), in_fair_lines AS (
        SELECT *, sum(length) OVER same_key - length AS earlier_turns, row_number() OVER same_key = 1 AS is_first
        FROM new_jobs WHERE present IS NOT NULL OR follows_a_key
        WINDOW same_key AS (PARTITION BY queue, priority, key ORDER BY n)
    ), started AS (
        SELECT *, CASE WHEN is_first THEN greatest(
            coalesce(present, {TURN_LENGTH}),
            (SELECT ends FROM taskmq.served WHERE queue = job.queue AND priority = job.priority AND key = job.key),
            (SELECT rank + length FROM taskmq.turns
             WHERE queue = job.queue AND priority = job.priority AND key = job.key ORDER BY rank DESC LIMIT 1)
        ) END AS first_rank
        FROM in_fair_lines AS job
    ), added AS (
        INSERT INTO taskmq.turns (seq, queue, priority, rank, key, length)
        SELECT seq, queue, priority, max(first_rank) OVER (PARTITION BY queue, priority, key) + earlier_turns, key, length
        FROM started
        RETURNING seq, rank
    )
    UPDATE taskmq.jobs SET rank = added.rank FROM added WHERE jobs.seq = ANY (ARRAY[added.seq]);
END $$;

-- Record that the lines of these jobs use fair scheduling, if the jobs have turns. For a job from a
-- caller's transaction, `charge_turns` does it.
CREATE OR REPLACE FUNCTION taskmq.open_lines(p_seqs bigint[]) RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    INSERT INTO taskmq.lines (queue, priority, present)
    SELECT DISTINCT queue, priority, {TURN_LENGTH} FROM taskmq.turns WHERE seq = ANY (p_seqs)
    ON CONFLICT DO NOTHING;
END $$;

-- These jobs were reserved: advance the present of their lines, and the served time of their keys.
CREATE OR REPLACE FUNCTION taskmq.charge_turns(p_seqs bigint[]) RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    INSERT INTO taskmq.lines AS line (queue, priority, present)
    SELECT queue, priority, max(rank) FROM taskmq.turns WHERE seq = ANY (p_seqs) GROUP BY queue, priority
    ON CONFLICT (queue, priority) DO UPDATE SET present = excluded.present
    WHERE line.present < excluded.present;
    INSERT INTO taskmq.served (queue, priority, key, ends)
    SELECT queue, priority, key, max(rank + length) FROM taskmq.turns
    WHERE seq = ANY (p_seqs) AND key || '' IS NOT NULL GROUP BY queue, priority, key
    ON CONFLICT (queue, priority, key) DO UPDATE SET ends = excluded.ends
    WHERE served.ends < excluded.ends;
END $$;

-- These jobs ended without running, so the next turns of their keys need not wait for theirs.
CREATE OR REPLACE FUNCTION taskmq.refund_turns(p_seqs bigint[]) RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    IF EXISTS (SELECT 1 FROM taskmq.turns) THEN
        UPDATE taskmq.turns SET key = NULL WHERE seq = ANY (p_seqs);
    END IF;
END $$;

-- In the queues without unfinished jobs, move each line's present past all served turns, so that
-- maintenance can delete those.
CREATE OR REPLACE FUNCTION taskmq.advance_idle_lines() RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    WITH idle AS (
        SELECT queue, priority FROM taskmq.lines AS line
        WHERE NOT EXISTS (SELECT 1 FROM taskmq.jobs WHERE phase = {READY} AND queue = line.queue OFFSET 0)
        AND NOT EXISTS (SELECT 1 FROM taskmq.jobs WHERE phase = {DELAYED} AND queue = line.queue OFFSET 0)
        AND NOT EXISTS (
            SELECT 1 FROM taskmq.jobs WHERE phase <= {DEAD} AND phase IN ({HELD}, {WAITING}) AND queue = line.queue OFFSET 0)
        AND NOT EXISTS (SELECT 1 FROM taskmq.handouts WHERE queue = line.queue OFFSET 0)
        AND EXISTS (
            SELECT 1 FROM taskmq.served WHERE queue = line.queue AND priority = line.priority AND ends > line.present OFFSET 0)
        FOR UPDATE SKIP LOCKED
    )
    UPDATE taskmq.lines AS line SET present = greatest(present, (
        SELECT max(ends) FROM taskmq.served WHERE queue = line.queue AND priority = line.priority))
    FROM idle WHERE line.queue = idle.queue AND line.priority = idle.priority;
END $$;
