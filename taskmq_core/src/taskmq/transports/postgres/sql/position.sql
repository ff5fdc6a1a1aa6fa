-- name: position
-- Count the jobs ahead of a ready one, up to a limit. A due job may still have the phase of a delayed
-- one. There is no row if the job is not ready. The ORDER BY clauses select the indexes.
-- Rank and seq are compared apart, because a scan for `(rank, seq) <` reads to the end of the rank.
WITH given AS MATERIALIZED (SELECT %s::text AS id, taskmq.instant(%s::float8) AS now, %s::int AS most)
SELECT (
    SELECT count(*) FROM (
        (SELECT 1 FROM taskmq.jobs WHERE phase = {READY} AND queue = own.queue AND priority > own.priority
         ORDER BY priority DESC, rank, seq LIMIT most)
        UNION ALL
        (SELECT 1 FROM taskmq.jobs WHERE phase = {READY} AND queue = own.queue AND priority = own.priority
         AND rank < own.rank ORDER BY rank, seq LIMIT most)
        UNION ALL
        (SELECT 1 FROM taskmq.jobs WHERE phase = {READY} AND queue = ANY (ARRAY[own.queue]) AND priority = own.priority
         AND rank = own.rank AND seq < own.seq ORDER BY queue, seq LIMIT most)
        UNION ALL
        SELECT 1 FROM (
            SELECT priority, rank, seq FROM taskmq.jobs
            WHERE phase = {DELAYED} AND queue = own.queue AND visible_at <= now ORDER BY visible_at LIMIT most
        ) AS due
        WHERE (-due.priority, due.rank, due.seq) < (-own.priority, own.rank, own.seq)
        LIMIT most
    ) AS ahead
)
FROM given JOIN taskmq.jobs AS own ON own.id = ANY (ARRAY[given.id])
WHERE own.phase + 0 = {READY} OR own.phase + 0 = {DELAYED} AND own.visible_at <= now;
