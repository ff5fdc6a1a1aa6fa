-- The ordered jobs that can still run; see functions/key_order.sql. A table of its own, because a new
-- index or trigger on `jobs` would block workers during the migration, and slow down every other job.
-- It may exist: the first releases set the version back when they replace the functions.
CREATE TABLE IF NOT EXISTS taskmq.ordered_jobs (
    position bigint NOT NULL,  -- the job's first `seq`, which a retry does not change
    stage smallint,  -- 0: started, 1: submitted, 2: child; NULL while it does not count in the order
    id text COLLATE "C" PRIMARY KEY,
    gate text COLLATE "C" NOT NULL
) WITH (autovacuum_vacuum_scale_factor = 0.05, autovacuum_vacuum_cost_delay = 0);

CREATE INDEX IF NOT EXISTS order_of_key ON taskmq.ordered_jobs (gate, stage, position) WHERE stage IS NOT NULL;

-- Roles that were granted access to the jobs get the same access to the new table.
DO $$
DECLARE
    granted record;
BEGIN
    FOR granted IN
        SELECT privilege_type, CASE WHEN grantee = 0 THEN 'PUBLIC' ELSE grantee::regrole::text END AS role
        FROM pg_class, aclexplode(coalesce(relacl, acldefault('r', relowner))) WHERE oid = 'taskmq.jobs'::regclass
    LOOP
        EXECUTE format('GRANT %s ON taskmq.ordered_jobs TO %s', granted.privilege_type, granted.role);
    END LOOP;
END $$;
