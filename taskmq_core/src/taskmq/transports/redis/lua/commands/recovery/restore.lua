-- Store a worker's copies of jobs where the server has lost them. See recovery.py.
--
-- KEYS   the common keys (see store.lua)
-- ARGS   entries: each has the "id", the "envelope", the job's "dependents", its "edges" (pairs of
--          a dependency and its edge value, or false), and "is_lost": whether a missing record was
--          lost rather than deleted. A delivered job has its "job" fields and its "lease" in
--          seconds, and a waiting job its stored "record".
--        ended: optional; the id and token of deliveries that have ended, whose copies are ignored
--        marker, unmark: optional; a marker to write, and the name of one to delete
-- Reply  the number of records stored

local PROGRESS = {
  'state', 'token', 'attempt', 'deliveries', 'reclaims', 'worker', 'visible_at', 'lease_until',
  'queue', 'priority', 'task',
}
local ENDED_TTL = 300
local stored = 0

local function insert(job, id)
  job.id, job.child, job.has_more = id, nil, nil
  job.has_history, job.has_failure, job.lost, job.losses = nil, nil, nil, nil
  job.rank, job.turn_key, job.turn_length, job.unacked = nil, nil, nil, nil
  job.seq = Store.call('HINCRBY', 'meta', 'seq', 1)
  job.position = nil  -- the lost "seq" may be higher than those of later jobs
  job.enqueued_at = job.enqueued_at or NOW
  Store.write('HSET', 'meta', 'version', 1)
  Store.write('ZADD', 'order', job.seq, id)
  if job.workflow then Store.write('ZADD', 'workflow:' .. job.workflow, job.seq, id) end
  stored = stored + 1
  return Jobs.add(job)
end

local function restore_waiting(entry, job)
  if not job then
    job = insert(cmsgpack.unpack(entry.record), entry.id)
    Indexes.add(job)
  end
  if job.state ~= 'WAITING' then return end
  Dependencies.relink(job, entry.dependents)
  Dependencies.repair(job, entry.edges)
end

local function restore_delivered(entry, job)
  local copy = entry.job
  if job and job.token > copy.token then return end  -- another worker has taken it
  local is_older = job and (job.token < copy.token or job.state == 'RUNNING' and copy.state ~= 'RUNNING')
  if job then
    Indexes.remove(job)
  else
    job = insert(copy, entry.id)
    Inbound.adopt(job, entry.envelope)
  end
  if is_older then
    for _, name in ipairs(PROGRESS) do job[name] = copy[name] end
    job.gate, job.pending, job.delegated_to = nil, nil, nil
    Store.write('HSET', 'envelopes', job.id, entry.envelope)
    stored = stored + 1
  end
  if not job.gate then job.held, job.behind = nil, nil end
  if job.state == 'RUNNING' then
    job.started_at, job.lease_until = job.started_at or NOW, NOW + entry.lease
  end
  Jobs.save(job)
  Indexes.add(job)
  Dependencies.relink(job, entry.dependents)
  Dependencies.repair(job, entry.edges)
end

-- Whether a token is this one or a later one of the same job. A message that reuses an id gets
-- tokens that are far from those of the earlier job.
local function is_later_delivery(token, other)
  return other > 0 and token >= other and token - other < 1000
end

-- Discard restored jobs whose delivery has ended. A workflow step is kept and runs again, because
-- its dependents need its result.
local function record_ends(ended)
  for _, each in ipairs(ended) do
    local job = Jobs.get(each[1])
    if job and is_later_delivery(each[2], job.token) and not Indexes.is_finished(job) and not job.workflow then
      Endings.discard(job)
    end
    Store.write('HSET', 'ended', each[1], string.format('%d', each[2]))
  end
  Store.call('EXPIRE', 'ended', ENDED_TTL)
end

local function has_ended(entry)
  return entry.job and is_later_delivery(tonumber(Store.call('HGET', 'ended', entry.id) or 0), entry.job.token + 1)
end

if ARGS.ended then record_ends(ARGS.ended) end
for _, entry in ipairs(ARGS.entries) do
  local job = Jobs.get(entry.id)
  if job and not Indexes.is_finished(job) or not job and entry.is_lost and not has_ended(entry) then
    Store.call('HSETNX', 'envelopes', entry.id, entry.envelope)
    if entry.record then restore_waiting(entry, job) else restore_delivered(entry, job) end
  end
end
if ARGS.marker then Marker.write() end
if ARGS.unmark then Marker.delete(ARGS.unmark) end
commit()
return stored
