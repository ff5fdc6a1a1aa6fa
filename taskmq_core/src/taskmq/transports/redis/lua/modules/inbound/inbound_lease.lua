-- Store popped messages as running jobs. Continues inbound.lua.

-- Choose the job id for a message. It replaces a finished job with the same id, and gets a suffix
-- if that job is unfinished or revoked.
local function free_id(id, seq)
  local other = id and Jobs.get(id)
  if other and Indexes.is_finished(other) and not other.revoked_at then
    Endings.remove(other)
  elseif other or not id then
    return string.format('%s~%d', id or 'message', seq)
  end
  return id
end

local function lease(item, seq, index, wanted)
  local id = free_id(item.id, seq)
  local job = record_of(lists, item.line, item.message, id, item.task or '', seq, wanted, NOW)
  Jobs.add(job)
  Indexes.add(job, true)
  if lists.unacked then Unacked.messages[job] = item.message end
  Store.write('ZADD', 'order', seq, job.id)
  local envelope = envelope_of(job, item.message, index)
  Store.write('HSET', 'envelopes', job.id, envelope)
  return job, envelope
end

-- Store popped messages as running jobs. Returns the jobs and their envelopes.
local function lease_all(popped, wanted)
  local ids, jobs, envelopes = {}, {}, {}
  if #popped == 0 then return jobs, envelopes end
  for _, item in ipairs(popped) do
    item.task, item.id = identify(item.message)
    ids[#ids + 1] = item.id
  end
  Jobs.load(ids)
  local before = Store.call('HINCRBY', 'meta', 'seq', #popped) - #popped
  if before == 0 then Store.write('HSET', 'meta', 'version', 1) end
  for index, item in ipairs(popped) do
    jobs[index], envelopes[index] = lease(item, before + index, index, wanted)
  end
  return jobs, envelopes
end
