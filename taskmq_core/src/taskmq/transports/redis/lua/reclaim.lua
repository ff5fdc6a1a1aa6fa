-- Reclaim the jobs of a dead worker, if its registry entry belongs to the run ARGS.run.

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
