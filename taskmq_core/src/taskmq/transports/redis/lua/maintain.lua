-- Run maintenance on at most ARGS.limit jobs of each kind. See taskmq.transport.Transport.maintain.
-- Returns the counts (reclaimed, expired, dead, purged, keys purged, workers removed), the dropped
-- jobs, and the names of staged batches that their producers have abandoned.

local limit = ARGS.limit
local queues, dropped = Store.call('SMEMBERS', 'queues'), {}

local function due(key)
  return Store.call('ZRANGEBYSCORE', key, '-inf', NOW, 'LIMIT', 0, limit)
end

local function due_jobs(key, belongs)
  local ids = due(key)
  return Indexes.jobs_in(key, ids, ids, belongs)
end

local function delete_entries(key, names, index)
  for _, name in ipairs(names) do
    Store.write('HDEL', key, name)
    Store.write('ZREM', index, name)
  end
  return #names
end

local LANES = {'ready:', 'delayed:', 'held:', 'leased:', 'waiting:', 'dead:'}

local function remove_empty_queues()
  for _, queue in ipairs(queues) do
    local count = 0
    for _, lane in ipairs(LANES) do count = count + Store.call('EXISTS', lane .. queue) end
    if count == 0 then Store.write('SREM', 'queues', queue) end
  end
end

local reclaimed, dead = 0, 0
for _, queue in ipairs(queues) do
  if reclaimed < limit then
    reclaimed = reclaimed + Sweep.reclaim(queue, limit - reclaimed, dropped)
  end
end
for _, each in ipairs(dropped) do
  if each[4] ~= 'revoked' then dead = dead + 1 end
end
local expired = Sweep.drop_expired(queues, limit, dropped)
local parked_too_long = due_jobs('forsaken', Indexes.is_unstarted)
for _, job in ipairs(parked_too_long) do job.dead_reason = job.parked_reason or 'parked' end
Endings.dead_letter_all(parked_too_long)
for _, job in ipairs(parked_too_long) do
  dropped[#dropped + 1] = {job.id, job.task, job.queue, job.dead_reason}
  dead = dead + 1
end
local past_retention = due_jobs('finished', Indexes.is_finished)
local failures = due('failure_ends')
for _, job in ipairs(Jobs.all(failures)) do  -- unless it was replayed since
  if job.state == 'FAILED' and job.expiring_failure == job.finished_at then past_retention[#past_retention + 1] = job end
end
Store.send('ZREM', 'failure_ends', failures)
for _, job in ipairs(past_retention) do Endings.discard(job) end
if #failures > 0 then Failures.trim_log(limit) end
Fair.prune_served()
Store.call('ZREMRANGEBYSCORE', 'rates', '-inf', NOW)
local keys = delete_entries('keys', Unique.renew(due('key_ends')), 'key_ends')
for _, list in ipairs(due('list_ends')) do
  redis.pcall('UNLINK', list)  -- outside the namespace, so this user may lack the permission
  Store.write('ZREM', 'list_ends', list)
end
for _, name in ipairs(due('marker_ends')) do Marker.delete(name) end
local stale_workers = Store.call('ZRANGEBYSCORE', 'heartbeats', '-inf', NOW - ARGS.memory)
local workers = delete_entries('workers', stale_workers, 'heartbeats')
for _, workflow in ipairs(Store.call('SMEMBERS', 'resuming')) do
  local left = Gates.release_held(Gates.of_workflow(workflow), limit)
  if left == 0 then Store.call('SREM', 'resuming', workflow) end
end
if ARGS.unacked then Unacked.remove_stale(ARGS.unacked, limit) end
if is_loaded(Gates) then Gates.refill() end
Store.flush_all()
remove_empty_queues()
commit()
return cmsgpack.pack({reclaimed, expired, dead, #past_retention, keys, workers, dropped, due('staged')})
