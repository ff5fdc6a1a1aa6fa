-- Find matching jobs, newest first, examining at most MAX_EXAMINED.
--
-- KEYS   the common keys (see store.lua)
-- ARGS   wanted, limit: the filter, and the most jobs to return
--        lane: the sorted set of jobs by position
--        before: optional; examine only lower positions
--        ids: optional; examine these jobs instead, in this order
--        without: optional; see records.lua
-- Reply  {records (see records.lua), the position to continue from or nil at the end}

local MAX_EXAMINED, CHUNK = 2000, 250
local wanted = ARGS.wanted
local task_part = wanted.task_part and string.lower(wanted.task_part)

-- See taskmq.transport.scans.queue_status_of.
local function status_of(job)
  local state = job.state or 'QUEUED'
  if state ~= 'QUEUED' and state ~= 'RETRYING' then return nil end
  if job.held then return 'held' end
  if job.visible_at <= wanted.now then return 'ready' end
  if job.parked_at then return 'parked' end
  local has_suspended = (job.deliveries or 0) >= (job.attempt or 1) + (job.reclaims or 0)
  return state == 'QUEUED' and has_suspended and 'suspended' or 'delayed'
end

local function matches(job)
  local enqueued_at = job.sent_at or job.enqueued_at  -- 0 if it is unknown
  return (not wanted.state or wanted.state == (job.state or 'QUEUED'))
    and (not wanted.status or wanted.status == status_of(job))
    and (not wanted.queue or wanted.queue == job.queue)
    and (not wanted.task or wanted.task == job.task)
    and (not task_part or string.find(string.lower(job.task or ''), task_part, 1, true))
    and (not wanted.since or enqueued_at >= wanted.since)
    and (not wanted['until'] or enqueued_at > 0 and enqueued_at < wanted['until'])
    and (not wanted.in_workflow or job.workflow ~= nil)
end

local ids, jobs, position = {}, {}, ARGS.before
for _ = 1, MAX_EXAMINED / CHUNK do
  local top = position and '(' .. position or '+inf'
  local chunk = ARGS.ids or call('ZREVRANGEBYSCORE', PREFIX .. ARGS.lane, top, '-inf', 'LIMIT', 0, CHUNK)
  local found = Store.fields('jobs', chunk)
  for index, id in ipairs(chunk) do
    local job = found[index] and cmsgpack.unpack(found[index])
    if job and (not ARGS.before or job.seq < ARGS.before) then
      position = job.seq
      if matches(job) then
        ids[#ids + 1], jobs[#jobs + 1] = id, found[index]
        if #ids >= ARGS.limit then return {records_of(ids, jobs), position} end
      end
    end
  end
  if ARGS.ids or #chunk < CHUNK then return {records_of(ids, jobs), false} end
end
return {records_of(ids, jobs), position or false}
