-- Examine up to ARGS.limit queued jobs, delete them and release their idempotency keys. Returns the
-- number deleted, the number kept, and how many of the previously queued jobs are still to examine.
-- Dependents of the deleted jobs may have joined the queue since.
--
-- With ARGS.keeps_scheduled, a message whose ETA has not come stays, and so does a retry that is
-- not due. ARGS.kept of them are at the start of the delayed set, from the calls before.

local LANES = {'ready:', 'delayed:', 'held:'}
local queue, limit = ARGS.queue, ARGS.limit
local before, taken, kept, jobs = 0, 0, 0, {}

local function is_scheduled(job)
  local has_steps = job.documents
  return not has_steps and Indexes.queued_at(job) > NOW
end

for _, lane in ipairs(LANES) do
  local key, left, is_delayed = lane .. queue, limit - taken, lane == 'delayed:'
  local start = is_delayed and ARGS.kept or 0
  before = before + math.max(0, Store.call('ZCARD', key) - start)
  local found = left > 0 and Store.call('ZRANGE', key, start, start + left - 1) or {}
  local ids = lane == 'ready:' and Indexes.ids(found) or found
  taken = taken + #ids
  for _, job in ipairs(Indexes.jobs_in(key, found, ids, Indexes.is_unstarted)) do
    if ARGS.keeps_scheduled and is_delayed and is_scheduled(job) then
      kept = kept + 1
    else
      jobs[#jobs + 1] = job
    end
  end
end
for _, job in ipairs(jobs) do
  Endings.discard(job)
  Jobs.free_key(job)
end
commit()
return {#jobs, kept, before - taken}
