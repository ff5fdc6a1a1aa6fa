-- name: reach
-- These jobs, then the direct and indirect dependents that their failure skips, breadth first.
WITH RECURSIVE lost (id) AS (
    SELECT value FROM json_each(:ids)
    UNION
    SELECT child.id
    FROM lost
    CROSS JOIN edges ON edges.parent = lost.id AND edges.met = {EDGE_UNMET}
    CROSS JOIN jobs AS child ON child.seq = edges.child AND +child.phase = {WAITING}
    WHERE NOT EXISTS (SELECT 1 FROM nodes WHERE nodes.seq = child.seq AND run_if <> 'succeeded')
    LIMIT :limit
)
SELECT id FROM lost;

-- name: has_many_dependents
-- Whether these jobs have more than the given number of edges to direct dependents.
SELECT EXISTS (
    SELECT 1 FROM json_each(?) AS wanted CROSS JOIN edges ON edges.parent = wanted.value LIMIT 1 OFFSET ?
);

-- name: defer
-- Record those of these lost jobs that still have a waiting dependent.
INSERT OR REPLACE INTO documents (kind, name, data, revision)
SELECT 'cascade', wanted.value, x'', hex(randomblob(8))
FROM json_each(?) AS wanted
WHERE EXISTS (
    SELECT 1 FROM edges CROSS JOIN jobs AS child ON child.seq = edges.child
    WHERE edges.parent = wanted.value AND edges.met = {EDGE_UNMET} AND +child.phase = {WAITING}
);

-- name: defer_workflow
-- Record that the given job's failure is to revoke the rest of its workflow.
INSERT OR REPLACE INTO documents (kind, name, data, revision)
SELECT 'cascade.workflow', id, CAST(workflow AS BLOB), hex(randomblob(8)) FROM jobs WHERE id = ?;

-- name: any
-- Whether any cascade is unfinished.
SELECT EXISTS (SELECT 1 FROM documents WHERE kind IN ('cascade', 'cascade.workflow'));

-- name: pending
-- Some unfinished cascades of a kind.
SELECT name, data, revision FROM documents WHERE kind = ? LIMIT ?;

-- name: replayed
-- Those of these jobs that are no longer lost, or whose record of this kind is gone.
SELECT wanted.value FROM json_each(?) AS wanted
WHERE NOT EXISTS (SELECT 1 FROM documents WHERE kind = ? AND name = wanted.value)
OR EXISTS (
    SELECT 1 FROM jobs WHERE id = wanted.value AND (state = 'SUCCEEDED' OR +phase NOT IN ({DEAD}, {FINISHED}))
);

-- name: skip
-- WAITING to SKIPPED, for these jobs. Returns their ids.
UPDATE jobs SET phase = {FINISHED}, state = 'SKIPPED', finished_at = :now, due_at = :now + result_ttl
WHERE id IN (SELECT value FROM json_each(:ids)) AND +phase = {WAITING}
RETURNING id;

-- name: is_large
-- Whether a workflow has more than the given number of jobs.
SELECT EXISTS (SELECT 1 FROM jobs WHERE workflow = ? LIMIT 1 OFFSET ?);

-- name: failed_members
-- Those of these jobs that a `cascade.workflow` revokes. Jobs that were added after the failure stay.
SELECT member.id FROM json_each(?) AS wanted CROSS JOIN jobs AS member ON member.id = wanted.value
WHERE EXISTS (
    SELECT 1 FROM documents LEFT JOIN jobs AS failed ON failed.id = documents.name
    WHERE documents.kind = 'cascade.workflow' AND documents.data = CAST(member.workflow AS BLOB)
    AND (failed.finished_at IS NULL OR member.enqueued_at <= failed.finished_at)
)
AND NOT EXISTS (SELECT 1 FROM nodes WHERE nodes.seq = member.seq AND run_if <> 'succeeded');

-- name: cancel
-- Delete the records of these replayed jobs.
DELETE FROM documents
WHERE kind IN ('cascade', 'cascade.workflow') AND name IN (SELECT value FROM json_each(?));
