-- Delete up to ARGS.limit queued jobs, and release their idempotency keys. Returns the number
-- deleted, and how many of the previously queued jobs are left. Dependents of the deleted jobs may
-- have joined the queue since.

local LANES = {'ready:', 'delayed:', 'held:'}
local queue, limit = ARGS.queue, ARGS.limit
local before, taken, jobs = 0, 0, {}
for _, lane in ipairs(LANES) do
  local key, left = lane .. queue, limit - taken
  before = before + Store.call('ZCARD', key)
  local found = left > 0 and Store.call('ZRANGE', key, 0, left - 1) or {}
  local ids = lane == 'ready:' and Indexes.ids(found) or found
  taken = taken + #ids
  for _, job in ipairs(Indexes.jobs_in(key, found, ids, Indexes.is_unstarted)) do jobs[#jobs + 1] = job end
end
for _, job in ipairs(jobs) do
  Endings.discard(job)
  Jobs.free_key(job)
end
commit()
return {#jobs, before - taken}
