-- name: register
-- Store a worker's record. A delayed heartbeat from an earlier run is ignored.
INSERT INTO workers (id, record) VALUES (?, ?)
ON CONFLICT (id) DO UPDATE SET record = excluded.record
WHERE json_extract(workers.record, '$.started_at') <= json_extract(excluded.record, '$.started_at')
   OR json_extract(workers.record, '$.heartbeat_at')
      <= json_extract(excluded.record, '$.heartbeat_at');

-- name: deregister
-- Delete a worker's record.
DELETE FROM workers WHERE id = ?;

-- name: workers
-- Every worker, by id.
SELECT record FROM workers ORDER BY id;

-- name: entry
-- One worker's record.
SELECT record FROM workers WHERE id = ?;

-- name: any_stale_worker
-- Whether any worker has sent no heartbeat since the given time.
SELECT EXISTS (SELECT 1 FROM workers WHERE json_extract(record, '$.heartbeat_at') <= ?);

-- name: delete_stale_workers
-- Delete the workers that have sent no heartbeat since the given time.
DELETE FROM workers WHERE json_extract(record, '$.heartbeat_at') <= ?;

-- name: holder
-- The owner of a named lease at the given time.
SELECT owner FROM leases WHERE name = ? AND expires_at > ?;

-- name: lease_end
-- When a named lease ends or has ended.
SELECT expires_at FROM leases WHERE name = ?;

-- name: acquire
-- Acquire or renew a named lease, unless another owner holds it.
INSERT INTO leases (name, owner, expires_at) VALUES (?, ?, ?)
ON CONFLICT (name) DO UPDATE SET owner = excluded.owner, expires_at = excluded.expires_at
WHERE leases.owner = excluded.owner OR leases.expires_at <= ?;

-- name: surrender
-- Release a named lease.
DELETE FROM leases WHERE name = ? AND owner = ? AND expires_at > ?;

-- name: next_lease_end
-- When the first named lease ends.
SELECT min(expires_at) FROM leases;

-- name: retire_leases
-- Delete expired named leases.
DELETE FROM leases WHERE name IN (
    SELECT name FROM leases WHERE expires_at <= ? ORDER BY expires_at LIMIT ?
);
