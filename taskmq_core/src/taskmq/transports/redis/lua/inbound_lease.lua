-- Store popped messages as running jobs. Continues inbound.lua.

local function name(value)
  return type(value) == 'string' and #value < 256 and string.match(value, '^[ -~]+$') or nil
end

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

-- The usual start of Celery's headers. A base64 body has no quotes, so a match cannot be inside it.
local USUAL_HEADERS = '^"headers": ?{"lang": ?"py", ?"task": ?"([^"\\]+)", ?"id": ?"([^"\\]+)"'

-- The task and the id of a message. Parsing all of it would cost more than the rest of its lease.
local function identify(message)
  if string.sub(message, 1, 8) == '{"body":' then
    local at = string.find(message, '"headers":', 9, true)
    if at then
      local task, id = string.match(message, USUAL_HEADERS, at)
      if task then return name(task), name(id) end
    end
  end
  local is_json, fields = pcall(cjson.decode, message)
  local headers = is_json and type(fields) == 'table' and fields.headers
  if type(headers) == 'table' then return name(headers.task), name(headers.id) end
end

-- "index" orders the messages of one exchange by their "enqueued_at".
local function lease(item, seq, index, wanted)
  local line = item.line
  local job = Jobs.add({
    id = free_id(item.id, seq), task = item.task or '', queue = line.queue.name,
    priority = line.priority, list = line.key, result_ttl = lists.result_ttl, seq = seq,
    state = 'RUNNING', token = seq * TOKENS, deliveries = 1, worker = wanted.worker,
    enqueued_at = NOW, visible_at = NOW, started_at = NOW, lease_until = NOW + wanted.lease,
  })
  Indexes.add(job, true)
  if lists.unacked then Unacked.messages[job] = item.message end
  Store.write('ZADD', 'order', seq, job.id)
  local envelope = HEAD .. cjson.encode(job.id) .. ',"task":' .. cjson.encode(job.task)
    .. ',"queue":' .. cjson.encode(job.queue)
    .. string.format(',"enqueued_at":%.6f', NOW + index / 1000000) .. ',"args":[\n' .. item.message .. ']}'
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
