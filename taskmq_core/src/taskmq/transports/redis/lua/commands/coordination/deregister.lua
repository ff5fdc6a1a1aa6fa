-- Delete a worker's registry entry.
--
-- KEYS   the common keys (see store.lua)
-- ARGS   id: the worker
-- Reply  1

call('HDEL', PREFIX .. 'workers', ARGS.id)
call('ZREM', PREFIX .. 'heartbeats', ARGS.id)
return 1
