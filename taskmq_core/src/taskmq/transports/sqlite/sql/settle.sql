-- name: span
-- The lowest and highest position of two jobs.
SELECT min(seq), max(seq) FROM jobs WHERE id IN (?, ?);

-- name: ackable_range
-- Summarize the jobs in a range that run with the given token and can take the bulk ack path: their
-- ids in store order, count, first and last position, and lowest and highest `keep_result`.
SELECT group_concat(id), count(*), min(seq), max(seq), min(keep_result), max(keep_result)
FROM jobs
WHERE seq BETWEEN (SELECT seq FROM jobs WHERE id = ?) AND (SELECT seq FROM jobs WHERE id = ?)
AND phase = {RUNNING} AND token = ? AND dependencies = 0 AND result_ttl > 0 AND limits IS NULL
AND envelope IS NOT NULL;

-- name: examine_between
-- Like `examine`, for all jobs between two positions.
SELECT
    seq, id, phase, token, settled_as, keep_result, result_ttl, dependencies, limits,
    envelope IS NULL
FROM jobs WHERE seq BETWEEN ? AND ?;

-- name: examine
-- The columns needed to validate a settlement and to apply an ack.
SELECT
    seq, id, phase, token, settled_as, keep_result, result_ttl, dependencies, limits,
    envelope IS NULL
FROM jobs WHERE id IN (SELECT value FROM json_each(?));

-- name: load
-- The columns that a settlement may change, in the order of rows.Row.
SELECT
    seq, id, phase, state, settled_as, attempt, deliveries, reclaims, yields, cancel_requested,
    visible_at, due_at, task, queue, priority, expires_at, result_ttl, keep_result, on_receipt,
    max_deliveries, started_at, finished_at, worker, parked_reason, parked_at, park_until,
    dead_reason, failure, history, limits, gate
FROM jobs WHERE seq IN (SELECT value FROM json_each(?));

-- name: save
-- Write back the columns of `load`.
UPDATE jobs SET
    phase = :phase, state = :state, settled_as = :settled_as, attempt = :attempt,
    deliveries = :deliveries, reclaims = :reclaims, yields = :yields,
    cancel_requested = :cancel_requested, visible_at = :visible_at, due_at = :due_at,
    task = :task, queue = :queue, priority = :priority, expires_at = :expires_at,
    result_ttl = :result_ttl, keep_result = :keep_result, on_receipt = :on_receipt,
    max_deliveries = :max_deliveries, started_at = :started_at, finished_at = :finished_at,
    worker = :worker, parked_reason = :parked_reason, parked_at = :parked_at,
    park_until = :park_until, dead_reason = :dead_reason, failure = :failure, history = :history,
    limits = :limits, gate = :gate
WHERE seq = :seq;

-- name: succeed
-- RUNNING to SUCCEEDED, for many at once. See rows.update_many.
UPDATE OR ROLLBACK jobs SET
    phase = {FINISHED}, state = 'SUCCEEDED', settled_as = 'ack', finished_at = ?, due_at = ? + result_ttl,
    failure = NULL, parked_reason = NULL, parked_at = NULL, park_until = NULL, envelope = NULL
WHERE seq IN (SELECT value FROM json_each(?));

-- name: drop_envelopes
-- Delete the large envelopes of jobs that will not run again.
DELETE FROM envelopes WHERE seq IN (SELECT value FROM json_each(?));

-- name: insert_results
-- Store results. The caller repeats the VALUES for each row.
INSERT INTO results (seq, codec, data) VALUES (?, ?, ?);

-- name: replace_envelope
-- Replace a job's envelope. NULL means that it is stored in `envelopes`.
UPDATE jobs SET envelope = ?, pattern = NULL WHERE seq = ?;

-- name: expire
-- Mark jobs as EXPIRED.
UPDATE jobs SET
    phase = {FINISHED}, state = 'EXPIRED', finished_at = :now, due_at = :now + result_ttl, gate = NULL,
    parked_reason = NULL, parked_at = NULL, park_until = NULL
WHERE seq IN (SELECT value FROM json_each(:seqs));

-- name: revoke
-- Mark unstarted jobs as REVOKED.
UPDATE jobs SET
    phase = {FINISHED}, state = 'REVOKED', finished_at = :now, due_at = :now + result_ttl, gate = NULL,
    revoked_by = :by, revoked_at = :now,
    parked_reason = NULL, parked_at = NULL, park_until = NULL
WHERE seq IN (SELECT value FROM json_each(:seqs));

-- name: ask_to_stop
-- Ask running jobs to stop. `:how` is 1 to cancel or 2 to terminate, and is never lowered.
UPDATE jobs SET
    cancel_requested = max(cancel_requested, :how),
    revoked_by = CASE WHEN revoked_at IS NULL THEN :by ELSE revoked_by END,
    revoked_at = coalesce(revoked_at, :now)
WHERE seq IN (SELECT value FROM json_each(:seqs));

-- name: clear_revocation
-- Clear the revocation of jobs that will run again.
UPDATE jobs SET revoked_by = NULL, revoked_at = NULL
WHERE revoked_at IS NOT NULL AND seq IN (SELECT value FROM json_each(?));

-- name: delete
-- Delete jobs and their related rows.
DELETE FROM jobs WHERE seq IN (SELECT value FROM json_each(?));

-- name: holders
-- The columns that show whether a delivery is still current.
SELECT seq, id, phase, token, cancel_requested
FROM jobs WHERE id IN (SELECT value FROM json_each(?));

-- name: extend
-- Set the lease deadline of jobs.
UPDATE jobs SET due_at = ? WHERE seq IN (SELECT value FROM json_each(?));

-- name: move_job
-- Move a job to another position. The next five statements move its related rows.
UPDATE jobs SET seq = :new WHERE seq = :old;

-- name: move_envelope
-- Move a job's large envelope.
UPDATE envelopes SET seq = :new WHERE seq = :old;

-- name: move_edges
-- Move a job's dependency edges.
UPDATE edges SET child = :new WHERE child = :old;

-- name: move_node
-- Move a job's `nodes` row.
UPDATE nodes SET seq = :new WHERE seq = :old;

-- name: move_turn
-- Move a job's turn.
UPDATE turns SET seq = :new WHERE seq = :old;

-- name: move_pattern
-- Extend the range of a moved job's envelope pattern.
UPDATE patterns SET last = :new WHERE seq = (SELECT pattern FROM jobs WHERE seq = :new);

-- name: index_suspended
-- Index the suspended jobs, to count them. The index is created at the first suspension: it needs no
-- new schema version, which older programs would refuse, and costs other stores nothing.
CREATE INDEX IF NOT EXISTS jobs_suspended ON jobs (phase, queue, due_at)
WHERE phase = {DELAYED} AND state = 'QUEUED' AND deliveries >= attempt + reclaims AND park_until IS NULL;
