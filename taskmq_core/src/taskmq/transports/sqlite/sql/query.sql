-- name: record
-- The columns of a job record, in the order of _sql_records.job_record. The names in braces say
-- whether envelopes and results are read.
SELECT
    jobs.id, jobs.task, jobs.queue, jobs.state, jobs.priority, jobs.attempt, jobs.deliveries,
    jobs.reclaims, jobs.max_deliveries, jobs.enqueued_at, jobs.visible_at,
    CASE
        WHEN NOT {with_envelopes} THEN NULL
        WHEN jobs.envelope IS NULL THEN (SELECT data FROM envelopes WHERE envelopes.seq = jobs.seq)
        WHEN jobs.pattern IS NULL THEN jobs.envelope
        ELSE (
            SELECT CAST(head || jobs.id || middle || jobs.envelope || tail AS BLOB)
            FROM patterns WHERE patterns.seq = jobs.pattern
        )
    END,
    jobs.expires_at, jobs.started_at, jobs.finished_at,
    CASE WHEN jobs.phase = {RUNNING} THEN jobs.due_at END, jobs.worker,
    results.codec, results.data, jobs.failure, jobs.dead_reason, jobs.parked_reason,
    jobs.parked_at, jobs.cancel_requested, jobs.pending, jobs.workflow, jobs.history, jobs.limits,
    substr(jobs.gate, 6),
    CASE WHEN jobs.phase = {HELD} THEN (
        SELECT count(*) FROM jobs AS holder WHERE holder.gate = 'runs ' || substr(jobs.gate, 6)
    ) END,
    jobs.revoked_by, jobs.revoked_at,
    (SELECT delegated_to FROM nodes WHERE nodes.seq = jobs.seq)
FROM jobs
LEFT JOIN results ON results.seq = CASE WHEN {with_results} THEN jobs.seq END;

-- name: by_id
-- The condition of a get.
jobs.id IN (SELECT value FROM json_each(?));

-- name: with_state
-- A condition of a find.
jobs.state IN (SELECT value FROM json_each(?));

-- name: in_queue
-- A condition of a find.
jobs.queue = ?;

-- name: of_task
-- A condition of a find.
jobs.task = ?;

-- name: with_task_part
-- A condition of a scan.
instr(lower(jobs.task), lower(?)) > 0;

-- name: with_key
-- A condition of a find.
jobs.key = ?;

-- name: in_workflow
-- A condition of a find.
jobs.workflow = ?;

-- name: is_stopping
-- A condition of a find.
jobs.cancel_requested > 0;

-- name: not_stopping
-- A condition of a find.
jobs.cancel_requested = 0;

-- name: is_revoked
-- A condition of a find. By index.
jobs.revoked_at IS NOT NULL;

-- name: not_revoked
-- A condition of a find.
jobs.revoked_at IS NULL;

-- name: behind
-- A condition of a find: the job comes after the given one, which must exist.
jobs.seq > (SELECT seq FROM jobs WHERE id = ?);

-- name: dead
-- A condition of a find. By index.
jobs.phase <= {DEAD} AND jobs.phase = {DEAD};

-- name: not_dead
-- A condition of a find.
jobs.phase <> {DEAD};

-- name: is_parked
-- A condition of a find.
jobs.park_until IS NOT NULL;

-- name: not_parked
-- A condition of a find.
jobs.park_until IS NULL;

-- name: queues
-- The queues with an unfinished or dead job. Skips from name to name in the indexes, so the cost
-- does not depend on the number of jobs.
WITH RECURSIVE names (queue) AS (
    SELECT ''
    UNION ALL
    SELECT (
        SELECT min(queue) FROM (
            SELECT min(queue) AS queue FROM jobs WHERE phase = {READY} AND queue > names.queue
            UNION ALL
            SELECT min(queue) FROM jobs
            WHERE phase = {DELAYED} AND due_at IS NOT NULL AND queue > names.queue
            UNION ALL
            SELECT min(queue) FROM jobs
            WHERE phase = {RUNNING} AND due_at IS NOT NULL AND queue > names.queue
            UNION ALL
            SELECT min(queue) FROM jobs WHERE phase <= {DEAD} AND phase = {WAITING} AND queue > names.queue
            UNION ALL
            SELECT min(queue) FROM jobs WHERE phase <= {DEAD} AND phase = {HELD} AND queue > names.queue
            UNION ALL
            SELECT min(queue) FROM jobs WHERE phase <= {DEAD} AND phase = {DEAD} AND queue > names.queue
        )
    )
    FROM names WHERE names.queue IS NOT NULL
)
SELECT queue FROM names WHERE queue <> '';

-- name: ready
-- A queue's ready jobs by priority: their count and earliest `visible_at`.
SELECT priority, count(*), min(visible_at) FROM jobs
WHERE phase = {READY} AND queue = ? GROUP BY priority;

-- name: due
-- Like `ready`, for delayed jobs that are due but have not been promoted yet.
SELECT priority, count(*), min(visible_at) FROM jobs
WHERE phase = {DELAYED} AND queue = ? AND due_at IS NOT NULL AND due_at <= ? GROUP BY priority;

-- name: delayed
-- Count a queue's delayed jobs that are not due yet.
SELECT count(*) FROM jobs
WHERE phase = {DELAYED} AND queue = ? AND due_at IS NOT NULL AND due_at > ?;

-- name: parked
-- Count a queue's parked jobs. The plus signs make SQLite use the small index of parked jobs rather
-- than that of delayed jobs.
SELECT count(*) FROM jobs
WHERE park_until IS NOT NULL AND +phase = {DELAYED} AND +queue = ? AND due_at > ?;

-- name: suspended
-- Count a queue's suspended jobs. The conditions are those of the index `jobs_suspended`.
SELECT count(*) FROM jobs
WHERE phase = {DELAYED} AND state = 'QUEUED' AND deliveries >= attempt + reclaims AND park_until IS NULL
AND queue = ? AND due_at IS NOT NULL AND due_at > ?;

-- name: has_suspended_index
-- Whether the index of suspended jobs exists, with or without the prefix of a shared database.
SELECT count(*) FROM sqlite_master
WHERE type = 'index' AND name IN ('jobs_suspended', 'taskmq_jobs_suspended');

-- name: running
-- How many jobs of a queue are leased.
SELECT count(*) FROM jobs WHERE phase = {RUNNING} AND queue = ? AND due_at IS NOT NULL;

-- name: count_in_phase
-- Count a queue's jobs in the held, waiting or dead phase.
SELECT count(*) FROM jobs WHERE queue = ? AND phase <= {DEAD} AND phase = ?;

-- name: scan_floor
-- The position that lies a number of jobs below another.
SELECT seq FROM jobs WHERE seq < ? ORDER BY seq DESC LIMIT 1 OFFSET ?;

-- name: in_window
-- A condition of a scan.
jobs.seq >= ? AND jobs.seq < ?;

-- name: enqueued_since
-- A condition of a scan.
jobs.enqueued_at >= ?;

-- name: enqueued_until
-- A condition of a scan.
jobs.enqueued_at < ?;

-- name: in_any_workflow
-- A condition of a scan.
jobs.workflow IS NOT NULL;

-- name: scan_running
-- The source of a scan for the leased jobs of a queue.
jobs INDEXED BY jobs_timed WHERE phase = {RUNNING} AND due_at IS NOT NULL AND queue = ?;

-- name: scan_dead
-- The source of a scan for the dead letters of a queue.
jobs INDEXED BY jobs_resting WHERE phase <= {DEAD} AND phase = {DEAD} AND queue = ?;

-- name: scan_waiting
-- The source of a scan for the jobs of a queue that wait for others.
jobs INDEXED BY jobs_resting WHERE phase <= {DEAD} AND phase = {WAITING} AND queue = ?;

-- name: scan_among
-- The source of a scan of the jobs at some positions.
jobs NOT INDEXED WHERE seq IN (SELECT value FROM json_each(?));

-- name: status_ready
-- A condition of a scan. The job may also be `status_due`.
phase = {READY};

-- name: status_due
-- A condition of a scan: a delayed job that is due, but has not been promoted yet.
phase = {DELAYED} AND due_at IS NOT NULL AND due_at <= :now;

-- name: status_delayed
-- A condition of a scan.
phase = {DELAYED} AND due_at IS NOT NULL AND due_at > :now AND park_until IS NULL
AND NOT (state = 'QUEUED' AND deliveries >= attempt + reclaims);

-- name: status_parked
-- A condition of a scan. The plus sign makes SQLite use the index of parked jobs.
park_until IS NOT NULL AND +phase = {DELAYED} AND due_at > :now;

-- name: status_suspended
-- A condition of a scan.
phase = {DELAYED} AND state = 'QUEUED' AND deliveries >= attempt + reclaims AND park_until IS NULL
AND due_at IS NOT NULL AND due_at > :now;

-- name: status_held
-- A condition of a scan.
phase <= {DEAD} AND phase = {HELD};

-- name: scan_all
-- The source of any other scan.
jobs NOT INDEXED WHERE true;

-- name: position
-- Count the jobs ahead of a ready one, up to a limit. A due job may still have the phase of a delayed
-- one. There is no row if the job is not ready.
SELECT (
    SELECT count(*) FROM (
        SELECT 1 FROM jobs WHERE phase = {READY} AND queue = own.queue AND priority > own.priority
        UNION ALL
        SELECT 1 FROM jobs WHERE phase = {READY} AND queue = own.queue AND priority = own.priority AND rank < own.rank
        UNION ALL
        SELECT 1 FROM jobs
        WHERE phase = {READY} AND queue = own.queue AND priority = own.priority AND rank = own.rank AND seq < own.seq
        UNION ALL
        SELECT 1 FROM (
            SELECT priority, rank, seq FROM jobs
            WHERE phase = {DELAYED} AND queue = own.queue AND due_at <= :now
            ORDER BY due_at LIMIT :most
        ) AS due
        WHERE (-due.priority, due.rank, due.seq) < (-own.priority, own.rank, own.seq)
        LIMIT :most
    ) AS ahead
)
FROM jobs AS own
WHERE own.id = :id AND (own.phase = {READY} OR own.phase = {DELAYED} AND own.due_at <= :now);

-- name: ready_line
-- The first ready jobs of a queue and priority: their places, ids, and the times from which they age.
SELECT priority, rank, seq, id,
    CASE WHEN instr(gate, 'next rate:') = 1 THEN coalesce(started_at, enqueued_at) ELSE visible_at END
FROM jobs WHERE phase = {READY} AND queue = :queue AND priority = :priority
ORDER BY rank, seq LIMIT :most;

-- name: due_jobs
-- The same for the due jobs of a queue that still have the phase of delayed ones.
SELECT priority, rank, seq, id, visible_at FROM jobs
WHERE phase = {DELAYED} AND queue = :queue AND due_at <= :now
ORDER BY due_at LIMIT :most;
