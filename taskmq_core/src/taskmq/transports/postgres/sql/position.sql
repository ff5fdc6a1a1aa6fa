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

-- name: lines
-- For each priority in the queue of a ready job: the times from which its first jobs age, as JSON, and
-- the number of those before the given job if it has that priority. Due jobs count as ready.
WITH given AS MATERIALIZED (SELECT %s::text AS id, taskmq.instant(%s::float8) AS now, %s::int AS most),
own AS MATERIALIZED (
    SELECT queue, priority, rank, seq, now, most FROM given JOIN taskmq.jobs ON jobs.id = ANY (ARRAY[given.id])
    WHERE phase + 0 = {READY} OR phase + 0 = {DELAYED} AND visible_at <= now
)
SELECT job.priority::int, json_agg(since ORDER BY job.rank, job.seq)::text, min(now),
    CASE WHEN job.priority = min(own.priority) THEN count(*) FILTER (WHERE (job.rank, job.seq) < (own.rank, own.seq)) END
FROM own, LATERAL (
    SELECT head.* FROM generate_series(-9, 9) AS line, LATERAL (
        SELECT priority, rank, seq,
            CASE WHEN starts_with(gate, 'next rate:') THEN coalesce(started_at, enqueued_at) ELSE visible_at END AS since
        FROM taskmq.jobs WHERE phase = {READY} AND queue = own.queue AND priority = line ORDER BY rank, seq LIMIT most
    ) AS head
    UNION ALL
    (SELECT priority, rank, seq, visible_at FROM taskmq.jobs
     WHERE phase = {DELAYED} AND queue = own.queue AND visible_at <= now ORDER BY visible_at LIMIT most)
) AS job
GROUP BY job.priority;
