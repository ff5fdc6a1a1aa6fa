-- Process expired leases, expired jobs and due jobs. The work is bounded, since a script blocks the
-- server.

local SWEEP_LIMIT = 1000  -- per kind and queue in one exchange: about 30 ms
local has_checked_grace = false

local function drop(dropped, jobs)
  for _, job in ipairs(jobs) do
    local reason = Endings.drop_reason(job)
    if reason then dropped[#dropped + 1] = {job.id, job.task, job.queue, reason} end
  end
end

local function reclaim_jobs(jobs, reason)
  for _, job in ipairs(jobs) do
    Indexes.unpark(job)
    Endings.lose_delivery(job, 'reclaim', math.min(NOW, job.lease_until or NOW), reason)
  end
end

-- Reclaim a queue's jobs whose lease has ended. Returns their number.
function Sweep.reclaim(queue, limit, dropped)
  local jobs = Indexes.leased(queue, NOW, limit)
  if #jobs > 0 and not has_checked_grace then
    has_checked_grace = true
    if Grace.grant() then jobs = Indexes.leased(queue, NOW, limit) end
  end
  reclaim_jobs(jobs, 'its lease ended')
  drop(dropped, jobs)
  return #jobs
end

-- Reclaim all jobs of a worker. Returns their number.
function Sweep.reclaim_from(worker, dropped)
  local count = 0
  for _, queue in ipairs(Store.call('SMEMBERS', 'queues')) do
    local held = {}
    for _, job in ipairs(Indexes.leased(queue, '+inf', -1)) do
      if job.worker == worker then held[#held + 1] = job end
    end
    reclaim_jobs(held, 'its worker is gone')
    drop(dropped, held)
    count = count + #held
  end
  return count
end

-- Expire the jobs of these queues that did not start in time. Returns their number.
function Sweep.drop_expired(queues, limit, dropped)
  local expired = {}
  for _, queue in ipairs(queues) do
    local left = limit - #expired
    local ids = left > 0
      and Store.call('ZRANGEBYSCORE', 'expiring:' .. queue, '-inf', NOW, 'LIMIT', 0, left) or {}
    for _, job in ipairs(Indexes.jobs_in('expiring:' .. queue, ids, ids, Indexes.is_unstarted)) do
      expired[#expired + 1] = job
    end
  end
  if #expired > 0 then
    Endings.end_all(expired, 'expire')
    drop(dropped, expired)
  end
  return #expired
end

-- Whether anything is due in some queues.
function Sweep.is_due(queues)
  for _, queue in ipairs(queues) do
    local due = Signals.due(queue)
    if due and due <= NOW then return true end
    local expiring = Store.call('ZRANGE', 'expiring:' .. queue, 0, 0, 'WITHSCORES')[2]
    if expiring and tonumber(expiring) <= NOW then return true end
  end
  return false
end

-- Sweep these queues before reserving. Returns whether work may be left.
function Sweep.run(queues, dropped)
  local most = 0
  for _, queue in ipairs(queues) do
    most = math.max(most, Sweep.reclaim(queue, SWEEP_LIMIT, dropped))
  end
  most = math.max(most, Sweep.drop_expired(queues, SWEEP_LIMIT, dropped))
  for _, queue in ipairs(queues) do most = math.max(most, Indexes.promote(queue, SWEEP_LIMIT)) end
  return most >= SWEEP_LIMIT
end
