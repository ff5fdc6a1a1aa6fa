-- Index jobs by what they wait for: sorted sets, one of each kind for each queue.
--
-- TERMINAL comes from taskmq.states.

local READY = {QUEUED = true, RETRYING = true}
local UNSTARTED = {QUEUED = true, RETRYING = true, WAITING = true}

local seen = {}  -- queues that this call has added to the set "queues"
local ID_START = 15  -- in a member: after the 7-byte rank and the 7-byte position

-- A job's member in the ready set, which sorts by rank and then by store order.
function Indexes.member(job)
  return struct.pack('>I7I7', job.rank, job.seq) .. job.id
end

-- Whether a job is a message that waits, or has waited, only for its ETA or the time of its retry.
function Indexes.is_timed(job)
  return job.due_at == job.visible_at and not job.limits
end

-- The job id in a member.
function Indexes.id(member)
  return string.sub(member, ID_START)
end

function Indexes.ids(members)
  local ids = {}
  for index, member in ipairs(members) do ids[index] = string.sub(member, ID_START) end
  return ids
end

-- Load the jobs of these sorted-set members. A member is removed if its job is missing or fails
-- "belongs": a server that evicts keys can lose a record and keep its indexes.
function Indexes.jobs_in(key, members, ids, belongs)
  Jobs.load(ids)
  local jobs = {}
  for index, id in ipairs(ids) do
    local job = Jobs.get(id)
    if job and belongs(job, members[index]) then
      jobs[#jobs + 1] = job
    else
      Store.write('ZREM', key, members[index])
    end
  end
  return jobs
end

function Indexes.is_running(job)
  return job.state == 'RUNNING'
end

function Indexes.is_unstarted(job)
  return UNSTARTED[job.state]
end

-- Whether a job is ready or delayed.
function Indexes.is_queued(job)
  return READY[job.state] and not job.held
end

-- A running job's member in the leased set. Redis stores small sets of short members as lists,
-- where each operation is linear and parses every score: 20 times slower with one worker's 100
-- jobs. Long members force the skiplist encoding. The id is repeated because padding would cause
-- collisions in Lua's string hash.
function Indexes.leased_member(id)
  return id .. '.' .. id .. '.' .. id
end

-- Change the lease deadline of a running job.
function Indexes.extend(job, lease_until)
  job.lease_until = lease_until
  Jobs.save(job)
  Store.write('ZADD', 'leased:' .. job.queue, lease_until, Indexes.leased_member(job.id))
end

-- Up to "limit" running jobs of a queue whose lease ends by "deadline", and not before "earliest".
function Indexes.leased(queue, deadline, limit, earliest)
  local ids = {}
  local found = Store.call('ZRANGEBYSCORE', 'leased:' .. queue, earliest or '-inf', deadline, 'LIMIT', 0, limit)
  for index, member in ipairs(found) do ids[index] = string.sub(member, 1, (#member - 2) / 3) end
  return Indexes.jobs_in('leased:' .. queue, found, ids, Indexes.is_running)
end

-- Whether a delayed job waits in a step. See JobRecord.has_suspended.
local function has_suspended(job)
  return job.state == 'QUEUED' and job.deliveries >= job.attempt + job.reclaims and not job.parked_at
end

-- Index a job by its state and visibility. "is_quiet": do not notify, the caller watches the queue.
function Indexes.add(job, is_quiet)
  local queue, state, id = job.queue, job.state, job.id
  if not seen[queue] then
    seen[queue] = true
    Store.write('SADD', 'queues', queue)
  end
  if job.held then
    Store.write('ZADD', 'held:' .. queue, job.seq, id)
  elseif READY[state] then
    if job.visible_at <= NOW then
      Store.write('ZADD', 'ready:' .. queue, 0 - job.priority, Indexes.member(job))
      if ARGS.lists and job.workflow and job.token == 0 then Inbound.add_placeholder(job) end
    else
      Store.write('ZADD', 'delayed:' .. queue, job.visible_at, id)
      if has_suspended(job) then Store.write('ZADD', 'suspended:' .. queue, job.visible_at, id) end
      if ARGS.lists and job.workflow and job.token == 0 then Inbound.add_delayed_placeholder(job) end
    end
  elseif state == 'RUNNING' then
    Store.write('ZADD', 'leased:' .. queue, job.lease_until, Indexes.leased_member(id))
  elseif state == 'WAITING' then
    Store.write('ZADD', 'waiting:' .. queue, job.seq, id)
  elseif state == 'FAILED' then
    Store.write('ZADD', 'dead:' .. queue, job.seq, id)
  end
  if job.expires_at and UNSTARTED[state] then
    Store.write('ZADD', 'expiring:' .. queue, job.expires_at, id)
  end
  if job.gate then Gates.enter(job) end
  if job.position or job.limits and job.limits[1].ordered then Ordering.update(job) end
  if job.parked_at and state == 'QUEUED' then
    Store.write('ZADD', 'parked:' .. queue, job.visible_at, id)
    Store.write('ZADD', 'forsaken', job.parked_at + (job.park_ttl or 0), id)
  end
  if TERMINAL[state] then
    local is_deleted_now = state == 'SUCCEEDED' and job.result_ttl <= 0
    if state ~= 'FAILED' and not is_deleted_now then
      Store.write('ZADD', 'finished', job.finished_at + job.result_ttl, id)
    end
    Signals.ended(id)
  elseif not is_quiet then
    if Indexes.is_ready(job) then Signals.readied(queue) else Signals.changed(queue) end
  end
end

-- Remove a job from every index. Call it before changing its state, queue, priority or rank.
-- "is_ready": the caller knows that the job is not delayed.
function Indexes.remove(job, is_ready)
  local queue, state, id = job.queue, job.state, job.id
  if job.held then
    Store.write('ZREM', 'held:' .. queue, id)
  elseif READY[state] then
    Store.write('ZREM', 'ready:' .. queue, Indexes.member(job))
    if not is_ready then Store.write('ZREM', 'delayed:' .. queue, id) end
    if not is_ready and job.deliveries > 0 then Store.write('ZREM', 'suspended:' .. queue, id) end
  elseif state == 'RUNNING' then
    Store.write('ZREM', 'leased:' .. queue, Indexes.leased_member(id))
    -- The lease of an inbound message was never published.
    if not job.list then Signals.lease_removed(queue, job.lease_until) end
  elseif state == 'WAITING' then
    Store.write('ZREM', 'waiting:' .. queue, id)
  elseif state == 'FAILED' then
    Store.write('ZREM', 'dead:' .. queue, id)
  else
    Store.write('ZREM', 'finished', id)
  end
  if job.expires_at and UNSTARTED[state] then Store.write('ZREM', 'expiring:' .. queue, id) end
  if job.gate then Gates.exit(job) end
  if state == 'QUEUED' and job.parked_at then
    Store.write('ZREM', 'parked:' .. queue, id)
    Store.write('ZREM', 'forsaken', id)
  end
end

function Indexes.unpark(job)
  job.parked_reason, job.parked_at, job.park_ttl = nil, nil, nil
end

-- Whether a job has ended.
function Indexes.is_finished(job)
  return TERMINAL[job.state]
end

-- Whether a job could be reserved.
function Indexes.is_ready(job)
  return READY[job.state] and not job.held and job.visible_at <= NOW
end

-- Make up to "limit" due jobs ready. Returns their number.
function Indexes.promote(queue, limit)
  local key = 'delayed:' .. queue
  local ids = Store.call('ZRANGEBYSCORE', key, '-inf', NOW, 'LIMIT', 0, limit)
  for _, job in ipairs(Indexes.jobs_in(key, ids, ids, Indexes.is_queued)) do
    Store.write('ZREM', key, job.id)
    if has_suspended(job) then Store.write('ZREM', 'suspended:' .. queue, job.id) end
    Store.write('ZADD', 'ready:' .. queue, 0 - job.priority, Indexes.member(job))
  end
  return #ids
end
