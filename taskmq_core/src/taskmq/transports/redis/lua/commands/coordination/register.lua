-- Register a worker. An entry is "RUN\nRECORD", where RUN identifies one run of the worker.
--
-- KEYS   the common keys (see store.lua)
-- ARGS   id, run, record: the worker, and the two parts of its entry
--        started_at, heartbeat_at: the times of the run's start and of this heartbeat
-- Reply  1, or 0 if this is a delayed heartbeat from an earlier run, which is ignored

local entry = call('HGET', PREFIX .. 'workers', ARGS.id)
if entry and cjson.decode(string.match(entry, '^[^\n]*'))[2] > ARGS.started_at
    and tonumber(call('ZSCORE', PREFIX .. 'heartbeats', ARGS.id) or 0) > ARGS.heartbeat_at then
  return 0
end
call('HSET', PREFIX .. 'workers', ARGS.id, ARGS.run .. '\n' .. ARGS.record)
call('ZADD', PREFIX .. 'heartbeats', ARGS.heartbeat_at, ARGS.id)
return 1
