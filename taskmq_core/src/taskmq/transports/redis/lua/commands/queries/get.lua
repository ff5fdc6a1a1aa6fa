-- Read jobs by id.
--
-- KEYS   the common keys (see store.lua)
-- ARGS   ids: the jobs
-- Reply  their records (see records.lua), with nil where there is no such job

return records_of(ARGS.ids, Store.fields('jobs', ARGS.ids))
