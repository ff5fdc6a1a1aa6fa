-- List one page of the queued jobs that can go back to their list as messages. See requeue.py. A
-- job that stays and has lost its copy is listed for adopt.lua.
--
-- KEYS   the common keys (see store.lua)
-- ARGS   queue, index: the sorted set to examine, backwards
--        cursor: start before this member
--        live_workers: a job stays if one of these workers had it last
--        horizon: a job that stays needs a worker if it is due before this time
--        max_bytes: stop after this many bytes of messages
-- Reply  {next cursor, 1 if the set has ended, the jobs that can go back, the priority of each job
--        that stays and needs a worker}

local PAGE, UNCOPIED_TTL = 500, 7 * 86400
local key = ARGS.index .. ':' .. ARGS.queue
local rank = ARGS.cursor and Store.call('ZREVRANK', key, ARGS.cursor)
local start = rank and rank + 1 or 0
local members = Store.call('ZREVRANGE', key, start, start + PAGE - 1)
local ids = ARGS.index == 'ready' and Indexes.ids(members) or members
local cursor, found, priorities, uncopied, bytes = rank and ARGS.cursor or false, {}, {}, {}, 0
local is_done = #members < PAGE

-- The time that orders a job in its queue. Unlike "visible_at", a rate limit does not change it.
local function queued_at(job)
  return job.due_at or job.attempt > 1 and job.visible_at or job.enqueued_at
end

local function examine(job)
  local is_orphan = not ARGS.live_workers[job.worker or '']
  local message = is_orphan and Inbound.message_of(job)
  if message then
    local since = string.format('%.6f', queued_at(job))
    found[#found + 1] = {job.id, job.token, job.seq, since, job.behind and 1 or 0}
    bytes = bytes + #message
    return
  end
  if job.visible_at < ARGS.horizon then priorities[#priorities + 1] = job.priority end
  if job.unacked and not next(ARGS.live_workers) then  -- a placeholder counts it from now on
    Unacked.remove(job)
    Jobs.save(job)
  end
  -- A copy would lack the job's steps.
  if is_orphan and job.token > 0 and not job.documents then uncopied[#uncopied + 1] = job.id end
end

Jobs.load(ids)
for index, id in ipairs(ids) do
  local job = Jobs.get(id)
  if bytes >= ARGS.max_bytes then
    is_done = false
    break
  end
  if job and not job.parked_at and Indexes.is_unstarted(job) then examine(job) end
  cursor = members[index]
end
if #uncopied > 0 then
  Store.send('SADD', 'uncopied:' .. ARGS.queue, uncopied)
  Store.call('EXPIRE', 'uncopied:' .. ARGS.queue, UNCOPIED_TTL)
  Signals.changed(ARGS.queue)
end
commit()
return {cursor, is_done and 1 or 0, found, priorities}
