-- Postpone the leases that may have ended during an outage. taskmq.transport.lease_grace has the rule
-- and explains the constants.

local RECONNECTED, LAST_GRACE, OWNER = 'taskmq:reconnected', 'taskmq:last-grace', 'taskmq'
local RECORD_TTL, ROUNDING, ON_TIME = 30 * 86400, 0.001, 0.5
local MAX_EXAMINED = 1000  -- ended leases per queue whose holders are looked up

local function expiry(name)
  local data = Store.call('HGET', 'leases', name)
  return data and cmsgpack.unpack(data)[2] or 0
end

local function leases_between(queue, after, by, limit)
  return Indexes.leased(queue, by, limit, string.format('(%.17g', after))
end

-- The grace period that a worker asks for, or false.
local function period_of(worker)
  local entry = Store.call('HGET', 'workers', worker)
  return entry and tonumber(string.match(entry, '"lease_grace":([^,}]+)')) or false
end

local function grace_end(queues, covered)
  local periods, period, ended_at = {}, 0, NOW
  for _, queue in ipairs(queues) do
    for _, job in ipairs(leases_between(queue, covered, NOW, MAX_EXAMINED)) do
      if periods[job.worker] == nil then periods[job.worker] = period_of(job.worker) end
      if periods[job.worker] then
        period, ended_at = math.max(period, periods[job.worker]), math.min(ended_at, job.lease_until)
      end
    end
  end
  if period == 0 then return end
  if NOW - ended_at > math.min(ON_TIME, period / 4) then return NOW + period end
  local reconnected_until = expiry(RECONNECTED)
  return reconnected_until > NOW and reconnected_until
end

-- Start a grace period if one is due. Returns whether it did.
function Grace.grant()
  local queues = Store.call('SMEMBERS', 'queues')
  local covered = expiry(LAST_GRACE) - RECORD_TTL + ROUNDING
  local ends_at = grace_end(queues, covered)
  if not ends_at then return false end
  for _, queue in ipairs(queues) do
    for _, job in ipairs(leases_between(queue, covered, ends_at, -1)) do Indexes.extend(job, ends_at) end
  end
  Store.call('HSET', 'leases', LAST_GRACE, cmsgpack.pack({OWNER, ends_at + RECORD_TTL}))
  Store.call('ZADD', 'lease_ends', ends_at + RECORD_TTL, LAST_GRACE)
  return true
end
