-- Delete at most ARGS.limit jobs that wait in a queue, and free their keys. The answer: how many
-- were deleted, and how many are left of those that waited before. (What waited for one of them may
-- stand in the queue now.)

local LANES = {'ready:', 'delayed:', 'held:'}
local queue, limit = ARGS.queue, ARGS.limit
local before, taken, jobs = 0, 0, {}
for _, lane in ipairs(LANES) do
  local key, left = lane .. queue, limit - taken
  before = before + Store.ask('ZCARD', key)
  local found = left > 0 and Store.ask('ZRANGE', key, 0, left - 1) or {}
  local ids = lane == 'ready:' and Lanes.ids(found) or found
  taken = taken + #ids
  for _, job in ipairs(Lanes.jobs_in(key, found, ids, Lanes.is_unstarted)) do jobs[#jobs + 1] = job end
end
for _, job in ipairs(jobs) do
  Endings.discard(job)
  Jobs.free_key(job)
end
commit()
return {#jobs, before - taken}
