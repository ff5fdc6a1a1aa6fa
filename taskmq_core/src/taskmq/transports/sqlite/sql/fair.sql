-- name: any_lines
-- Whether any line (one priority of one queue) uses fair scheduling. Usually none does, and the
-- other statements are skipped. The caller fetches one row: EXISTS or LIMIT would double the time.
SELECT 1 FROM lines;

-- name: present
-- A line's virtual time: the highest rank that it has served.
SELECT present FROM lines WHERE queue = ? AND priority = ?;

-- name: set_present
-- Set a line's virtual time.
INSERT OR REPLACE INTO lines (queue, priority, present) VALUES (?, ?, ?);

-- name: served
-- The virtual time at which a key's last served turn ends.
SELECT ends FROM served WHERE queue = ? AND priority = ? AND key = ?;

-- name: set_served
-- Set the end of a key's last served turn.
INSERT OR REPLACE INTO served (queue, priority, key, ends) VALUES (?, ?, ?, ?);

-- name: last
-- The last turn of a key.
SELECT rank, key, length FROM turns
WHERE queue = ? AND priority = ? AND key = ? ORDER BY rank DESC LIMIT 1;

-- name: enter
-- Store a new job's turn.
INSERT INTO turns (seq, queue, priority, rank, key, length) VALUES (?, ?, ?, ?, ?, ?);

-- name: set_rank
-- Set a job's rank: the virtual time at which its turn starts.
UPDATE jobs SET rank = ? WHERE seq = ?;

-- name: turns
-- The turns of some jobs.
SELECT queue, priority, rank, key, length FROM turns
WHERE seq IN (SELECT value FROM json_each(?));

-- name: refund_turns
-- Do not charge the keys of these jobs, which never ran.
UPDATE turns SET key = NULL WHERE seq IN (SELECT value FROM json_each(?));

-- name: leave
-- Delete the turn of a job that moved to another line.
DELETE FROM turns WHERE seq = ?;

-- name: any_idle_line
-- Whether `advance_idle_lines` would change a line.
SELECT EXISTS (SELECT 1 FROM lines WHERE EXISTS (SELECT 1 FROM served WHERE served.queue = lines.queue AND served.priority = lines.priority)
AND NOT EXISTS (SELECT 1 FROM jobs WHERE phase = {READY} AND queue = lines.queue)
AND NOT EXISTS (
    SELECT 1 FROM jobs WHERE phase IN ({DELAYED}, {RUNNING}) AND queue = lines.queue AND due_at IS NOT NULL
)
AND NOT EXISTS (
    SELECT 1 FROM jobs WHERE phase <= {DEAD} AND phase IN ({HELD}, {WAITING}) AND queue = lines.queue
));

-- name: advance_idle_lines
-- In the queues without unfinished jobs, move each line's virtual time past all served turns.
UPDATE lines SET present = max(present, (
    SELECT max(ends) FROM served WHERE served.queue = lines.queue AND served.priority = lines.priority
))
WHERE EXISTS (SELECT 1 FROM served WHERE served.queue = lines.queue AND served.priority = lines.priority)
AND NOT EXISTS (SELECT 1 FROM jobs WHERE phase = {READY} AND queue = lines.queue)
AND NOT EXISTS (
    SELECT 1 FROM jobs WHERE phase IN ({DELAYED}, {RUNNING}) AND queue = lines.queue AND due_at IS NOT NULL
)
AND NOT EXISTS (
    SELECT 1 FROM jobs WHERE phase <= {DEAD} AND phase IN ({HELD}, {WAITING}) AND queue = lines.queue
);

-- name: prune_served
-- Delete the `served` entries that their line's virtual time has passed.
DELETE FROM served WHERE (queue, priority, key) IN (
    SELECT over.queue, over.priority, over.key
    FROM lines CROSS JOIN served AS over
    ON over.queue = lines.queue AND over.priority = lines.priority AND over.ends <= lines.present
);
