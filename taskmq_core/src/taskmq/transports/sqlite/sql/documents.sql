-- name: every
-- All documents of a kind, by name.
SELECT kind, name, data, revision FROM documents WHERE kind = ? ORDER BY name;

-- name: some
-- The documents of a kind with the given names (JSON), by name.
SELECT kind, name, data, revision FROM documents
WHERE kind = ? AND name IN (SELECT value FROM json_each(?)) ORDER BY name;

-- name: create
-- Create a document, unless it exists.
INSERT OR IGNORE INTO documents (kind, name, data, revision) VALUES (?, ?, ?, ?);

-- name: replace
-- Replace a document if it has the expected revision.
UPDATE documents SET data = ?, revision = ? WHERE kind = ? AND name = ? AND revision = ?;

-- name: delete
-- Delete a document if it has the expected revision.
DELETE FROM documents WHERE kind = ? AND name = ? AND revision = ?;

-- name: exists
-- Whether a document exists.
SELECT 1 FROM documents WHERE kind = ? AND name = ?;
