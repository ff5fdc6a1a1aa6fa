-- Conventions and small helpers. locks.sql has the locking rules.
--
-- Upper-case names in braces are constants from taskmq.transports._sql_constants, substituted when
-- the functions are installed.
--
-- The statistics of a queue are often wrong: it was empty at the last vacuum and has a million rows
-- now. To a planner that expects no rows, reading a whole index costs no more than one look-up. So the
-- entry functions turn off sequential scans, and statements leave the planner only the right index:
--   key = ANY (ARRAY[x])   a join that cannot be merged, so no full scan in key order is considered
--   OFFSET 0               a subquery that runs once per outer row, and is not turned into a join
--   phase + 0, id || ''    a filter or an order for which no index can be chosen
-- A statement is also skipped when its array of keys is empty or NULL: a plan for no keys may read a
-- whole partial index instead.
-- tests/engine/transports/postgres/test_stale_statistics.py counts the rows that are read.

-- The caller's time if given, otherwise the server's.
CREATE OR REPLACE FUNCTION taskmq.instant(p_now double precision)
RETURNS double precision LANGUAGE sql STABLE AS $$
    SELECT coalesce(p_now, extract(epoch FROM clock_timestamp())::double precision)
$$;

-- Extract one byte string from a concatenation.
CREATE OR REPLACE FUNCTION taskmq.slice(p_blob bytea, p_end integer, p_length integer)
RETURNS bytea LANGUAGE sql IMMUTABLE AS $$
    SELECT substring(p_blob FROM p_end - p_length + 1 FOR p_length)
$$;

-- The last row of the answer to an exchange.
CREATE OR REPLACE FUNCTION taskmq.summary_row(p_summary json) RETURNS taskmq.answer LANGUAGE sql STABLE AS $$
    SELECT ('head', NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, p_summary::text)::taskmq.answer
$$;
