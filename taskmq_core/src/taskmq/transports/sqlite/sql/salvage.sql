-- name: adopt
-- Dead-letter a job that was rebuilt from an orphaned envelope.
UPDATE jobs SET
    phase = {DEAD}, state = 'FAILED', due_at = NULL, finished_at = ?, dead_reason = 'salvaged'
WHERE seq = ?;

-- name: orphans
-- Envelopes whose job row is lost.
SELECT seq, data FROM envelopes WHERE seq NOT IN (SELECT seq FROM jobs);

-- name: discard_orphans
-- Delete the envelopes of unrecoverable jobs.
DELETE FROM envelopes WHERE seq NOT IN (SELECT seq FROM jobs);

-- name: discard_results
-- Delete the results of unrecoverable jobs.
DELETE FROM results WHERE seq NOT IN (SELECT seq FROM jobs);

-- name: discard_edges
-- Delete the dependency edges of unrecoverable jobs.
DELETE FROM edges WHERE child NOT IN (SELECT seq FROM jobs);

-- name: discard_patterns
-- Delete the envelope patterns that no job uses.
DELETE FROM patterns WHERE seq NOT IN (SELECT pattern FROM jobs WHERE pattern IS NOT NULL);

-- name: clear_partial_envelopes
-- Clear partial envelopes whose shared pattern is lost.
UPDATE jobs SET envelope = NULL, pattern = NULL
WHERE pattern IS NOT NULL AND pattern NOT IN (SELECT seq FROM patterns);

-- name: dead_letter_empty
-- Dead-letter unfinished jobs whose envelope is lost.
UPDATE jobs SET
    phase = {DEAD}, state = 'FAILED', due_at = NULL, finished_at = ?, dead_reason = 'salvaged',
    gate = NULL, parked_reason = NULL, parked_at = NULL, park_until = NULL
WHERE phase IN ({HELD}, {WAITING}, {READY}, {DELAYED}, {RUNNING}) AND envelope IS NULL AND seq NOT IN (SELECT seq FROM envelopes);

-- name: fill_empty
-- Give an empty envelope to dead letters that have none.
UPDATE jobs SET envelope = x''
WHERE phase = {DEAD} AND envelope IS NULL AND seq NOT IN (SELECT seq FROM envelopes);

-- name: dead_letter_unlinked
-- Dead-letter waiting jobs that lost a dependency (they would wait forever) or an edge (they would
-- start too early).
UPDATE jobs SET
    phase = {DEAD}, state = 'FAILED', finished_at = ?, dead_reason = 'salvaged'
WHERE phase = {WAITING} AND (
    dependencies > (SELECT count(*) FROM edges WHERE edges.child = jobs.seq)
    OR EXISTS (
        SELECT 1 FROM edges
        WHERE edges.child = jobs.seq AND edges.met = {EDGE_UNMET}
        AND edges.parent NOT IN (SELECT id FROM jobs)
    )
);

-- name: count_pending
-- Recount the pending dependencies.
UPDATE jobs SET
    pending = (SELECT count(*) FROM edges WHERE edges.child = jobs.seq AND edges.met = {EDGE_UNMET})
WHERE dependencies > 0;

-- name: release_held
-- Make held jobs ready and clear their gates. Limits apply again at the next reservation.
UPDATE jobs SET phase = CASE WHEN phase = {HELD} THEN {READY} ELSE phase END, gate = NULL
WHERE gate IS NOT NULL AND phase IN ({HELD}, {READY}, {DELAYED});

-- name: envelopes
-- Count the envelopes, both inline and stored separately.
SELECT
    (SELECT count(*) FROM jobs WHERE envelope IS NOT NULL) + (SELECT count(*) FROM envelopes);

-- name: count_salvaged
-- Count the dead letters made by salvage.
SELECT count(*) FROM jobs WHERE dead_reason = 'salvaged';
