-- Reclaim the jobs of a dead worker, and delete its registry entry.
--
-- KEYS   the common keys (see store.lua)
-- ARGS   id, run: the worker and its run. Nothing happens if the entry belongs to another run.
-- Reply  a MessagePack list: the number reclaimed, and the dropped jobs

local entry = call('HGET', PREFIX .. 'workers', ARGS.id)
local start = ARGS.run .. '\n'
local count, dropped = 0, {}
if entry and string.sub(entry, 1, #start) == start then
  call('HDEL', PREFIX .. 'workers', ARGS.id)
  call('ZREM', PREFIX .. 'heartbeats', ARGS.id)
  count = Sweep.reclaim_from(ARGS.id, dropped)
  commit()
end
return cmsgpack.pack({count, dropped})
