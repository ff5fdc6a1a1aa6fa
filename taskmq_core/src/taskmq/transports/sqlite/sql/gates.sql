-- name: running
-- Count the running jobs of a concurrency gate.
SELECT count(*) FROM jobs WHERE gate = 'runs ' || ?;

-- name: until
-- A rate gate's theoretical arrival time (GCRA).
SELECT until FROM rates WHERE gate = ?;

-- name: set_until
-- Set a rate gate's theoretical arrival time.
INSERT OR REPLACE INTO rates (gate, until) VALUES (?, ?);

-- name: representatives
-- Count a lane's ready or delayed jobs that sort before its first held job, if it has one.
SELECT count(*) FROM jobs
WHERE gate = 'next ' || :gate AND queue = :queue AND priority = :priority AND (
    (rank, seq) < (
        SELECT rank, seq FROM jobs
        WHERE gate = 'held ' || :gate AND queue = :queue AND priority = :priority
        ORDER BY rank, seq LIMIT 1
    )
) IS NOT FALSE;

-- name: first_held
-- The limits of the first held job in a lane.
SELECT limits FROM jobs
WHERE gate = 'held ' || ? AND queue = ? AND priority = ? ORDER BY rank, seq LIMIT 1;

-- name: next_priority
-- A gate's lane with the next lower priority in the same queue.
SELECT queue, priority FROM jobs
WHERE gate = 'held ' || ? AND queue = ? AND priority < ? ORDER BY priority DESC LIMIT 1;

-- name: next_queue
-- A gate's highest-priority lane in the next queue.
SELECT queue, priority FROM jobs
WHERE gate = 'held ' || ? AND queue > ? ORDER BY queue, priority DESC LIMIT 1;

-- name: promote
-- Make the first held jobs of a lane ready.
UPDATE jobs SET phase = {READY}, gate = 'next ' || :gate
WHERE seq IN (
    SELECT seq FROM jobs
    WHERE gate = 'held ' || :gate AND queue = :queue AND priority = :priority
    ORDER BY rank, seq LIMIT :count
);

-- name: delay
-- Make the first held jobs of a lane visible later.
UPDATE jobs SET phase = {DELAYED}, gate = 'next ' || :gate, visible_at = :at, due_at = :at
WHERE seq IN (
    SELECT seq FROM jobs
    WHERE gate = 'held ' || :gate AND queue = :queue AND priority = :priority
    ORDER BY rank, seq LIMIT :count
);

-- name: bring_forward
-- Bring a rate gate's delayed jobs forward to `:at`.
UPDATE jobs SET visible_at = :at, due_at = :at
WHERE gate = 'next ' || :gate AND phase = {DELAYED} AND due_at > :at;

-- name: hold
-- Hold a ready job at a gate.
UPDATE jobs SET phase = {HELD}, gate = 'held ' || ? WHERE seq = ?;

-- name: open
-- Make all jobs held at a gate ready.
UPDATE jobs SET phase = {READY}, gate = NULL WHERE gate = 'held ' || ?;

-- name: limit
-- Store a new job's limits.
UPDATE jobs SET limits = ? WHERE seq = ?;

-- name: next
-- Make a ready job a representative of a lane.
UPDATE jobs SET gate = 'next ' || ? WHERE seq = ?;

-- name: set_running_gate
-- Count a job as running under a concurrency gate. NULL clears the gate.
UPDATE jobs SET gate = 'runs ' || ? WHERE seq = ?;
