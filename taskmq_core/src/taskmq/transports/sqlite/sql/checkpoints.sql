-- name: holder
-- The job of a current delivery, and whether it has reclaims or an expiry to reset.
SELECT seq, cancel_requested, reclaims > 0 OR expires_at IS NOT NULL FROM jobs
WHERE id = ? AND token = ? AND phase = {RUNNING};

-- name: record_progress
-- Reset the reclaims and the expiry of a job that has made progress.
UPDATE jobs SET reclaims = 0, expires_at = NULL WHERE seq = ?;

-- name: delete_with_job
-- Delete a job's documents with the job. The trigger is created on first use: it needs no new schema
-- version, which older programs would refuse, and costs other stores nothing.
CREATE TRIGGER IF NOT EXISTS jobs_delete_documents AFTER DELETE ON jobs
BEGIN
    DELETE FROM documents WHERE kind = '{JOB_KIND_PREFIX}' || old.id;
END;

-- name: put
-- Create or replace a document.
INSERT OR REPLACE INTO documents (kind, name, data, revision) VALUES (?, ?, ?, ?);

-- name: is_unfinished
-- Whether a job exists and has not ended.
SELECT 1 FROM jobs WHERE id = ? AND finished_at IS NULL;

-- name: wake_running
-- Cancel the delay of a running job's next suspension.
UPDATE jobs SET settled_as = '{WOKEN}' WHERE id = ? AND phase = {RUNNING};

-- name: wake_delayed
-- Make a suspended job, or with `:any_delay` any delayed job, visible now.
UPDATE jobs SET phase = {READY}, due_at = NULL, visible_at = :now
WHERE id = :id AND +phase = {DELAYED} AND visible_at > :now
AND (:any_delay OR settled_as = '{SUSPENDED}');
