-- Order ready jobs by priority and age. taskmq.transports._aging has the design.

-- `p_tops`, with NULL for the queues that do not have the next `p_count` jobs, if there are many. A queue
-- with an entry in `p_ceilings` has locked jobs. One with scan hints is kept, as its head is slow to read
-- without them. See `share_between_queues` for the turns.
CREATE OR REPLACE FUNCTION taskmq.oldest_queues(
    p_queues text[], p_tops integer[], p_ceilings integer[], p_served double precision[], p_present double precision,
    p_count integer, p_now double precision, p_interval double precision
) RETURNS integer[] LANGUAGE plpgsql AS $$
DECLARE
    v_hints CONSTANT jsonb := taskmq.scan_hints();
    v_tops integer[] := array_fill(NULL::integer, ARRAY[cardinality(p_queues)]);
    i integer;
BEGIN
    IF cardinality(array_remove(p_tops, NULL)) <= {FEW_QUEUES} THEN
        RETURN p_tops;
    END IF;
    FOR i IN
        WITH RECURSIVE open AS (
            SELECT n, name, top, greatest(at, p_present) AS turn, coalesce(v_hints ? name, false) AS has_hints
            FROM unnest(p_queues, p_tops, p_served) WITH ORDINALITY AS q (name, top, at, n)
            WHERE top IS NOT NULL AND p_ceilings[n] IS NULL
        ), heads AS (
            SELECT n, name, turn, top + 1 AS line, NULL::double precision AS since FROM open WHERE NOT has_hints
            UNION ALL
            SELECT n, name, turn, head.* FROM heads, LATERAL (
                SELECT priority::integer,
                    CASE WHEN starts_with(gate, 'next rate:') THEN coalesce(started_at, enqueued_at) ELSE visible_at END
                FROM taskmq.jobs WHERE phase = {READY} AND queue = name AND priority < line
                ORDER BY priority DESC, rank, seq LIMIT 1
            ) AS head
        ), best AS (
            SELECT DISTINCT ON (n) n, name, turn, line, line + floor(greatest(0, p_now - since) / p_interval) AS level
            FROM heads WHERE since IS NOT NULL ORDER BY n, level DESC, line
        )
        (SELECT n FROM best ORDER BY level DESC, line, turn, name COLLATE "C" LIMIT p_count)
        UNION ALL SELECT n FROM open WHERE has_hints
    LOOP
        v_tops[i] := p_tops[i];
    END LOOP;
    RETURN v_tops;
END $$;

-- The priorities to reserve in turn: a JSON array of objects with a `priority`, and with `counts`, the number
-- of jobs that each queue has for it by the queue's position. Queues whose entry in `p_tops` is NULL are left out.
CREATE OR REPLACE FUNCTION taskmq.aging_steps(
    p_queues text[], p_tops integer[], p_count integer, p_now double precision, p_interval double precision
) RETURNS jsonb LANGUAGE plpgsql AS $$
BEGIN
    RETURN (
        WITH levels AS (
            SELECT n, line, line + floor(greatest(0, p_now - min(since) OVER behind) / p_interval) AS level
            FROM unnest(p_queues, p_tops) WITH ORDINALITY AS q (name, top, n), generate_series(-9, top) AS line, LATERAL (
                SELECT rank, seq,
                    CASE WHEN starts_with(gate, 'next rate:') THEN coalesce(started_at, enqueued_at) ELSE visible_at END AS since
                FROM taskmq.jobs WHERE phase = {READY} AND queue = name AND priority = line
                AND (rank, seq) >= ((SELECT taskmq.scan_rank(name, line)), (SELECT taskmq.scan_floor(name, line)))
                ORDER BY rank, seq LIMIT greatest(p_count, {AGING_LOOKAHEAD})
            ) AS head
            WINDOW behind AS (PARTITION BY n, line ORDER BY rank DESC, seq DESC)
        ), steps AS (
            SELECT level, line, jsonb_object_agg(n, count) AS counts
            FROM (SELECT level, line, n, count(*) FROM levels GROUP BY level, line, n) AS counted GROUP BY level, line
        )
        SELECT coalesce(jsonb_agg(jsonb_build_object('priority', line, 'counts', counts) ORDER BY level DESC, line), '[]')
        FROM steps);
END $$;

-- The quotas and the top priorities of the queues during one of those steps.
CREATE OR REPLACE FUNCTION taskmq.begin_aging_step(
    p_step jsonb, p_queues text[], INOUT quotas integer[], OUT tops integer[]
) LANGUAGE plpgsql AS $$
BEGIN
    FOR i IN 1 .. cardinality(p_queues) LOOP
        quotas[i] := least(quotas[i], coalesce((p_step->'counts'->>i::text)::integer, 0));
        tops[i] := CASE WHEN quotas[i] > 0 THEN (p_step->>'priority')::integer END;
    END LOOP;
END $$;
