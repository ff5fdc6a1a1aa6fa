-- Inbound lists: JSON messages that other programs push, popped and leased as jobs in one step.
-- inbound.py describes ARGS.lists.
--
-- A workflow step that becomes ready pushes a placeholder, so that it counts in the list's length
-- and waits its turn. Ready jobs without one (due, retried, reclaimed) run before the list.
local lists = ARGS.lists
local HEAD = '{"v":1,"codec":"inbound","id":'
local TOKENS = 1024  -- per job: a later message may reuse its id, but never one of its tokens
local placeholders = Store.counters('placeholders')  -- by list
local returned = {}
local unlisted

local function key_of(queue, level)
  return (lists.keys[queue] or lists.prefix .. queue) .. lists.suffixes[level]
end

-- A failing command must not end the script half way: a key of another type counts as empty.
local function count(...)
  local answer = redis.pcall(...)
  return type(answer) == 'number' and answer or 0
end

local function key_of_job(job)
  local level = 1
  for index, step in ipairs(lists.steps) do
    if step <= 0 - job.priority then level = index end
  end
  return key_of(job.queue, level)
end

local function push_placeholder(key)
  if count('LPUSH', key, lists.placeholder) > 0 then placeholders.add(key, 1) end
end

-- The first step that becomes ready beside an empty list is usually handed out by the same exchange.
-- It gets its placeholder only if it is not, since a push wakes every idle worker.
function Inbound.add_placeholder(job)
  if not lists.counts_steps then return end
  local key = key_of_job(job)
  if ARGS.reservation and not unlisted and count('LLEN', key) == 0 then
    unlisted = job
  else
    push_placeholder(key)
  end
end

-- Turn a job that has no history back into its message. False if it has to stay a job.
function Inbound.give_back(job)
  if not job.list or job.attempt > 1 or job.reclaims > 0 or job.cancel_requested then return false end
  local envelope = Store.ask('HGET', 'envelopes', job.id)
  if string.sub(envelope, 1, #HEAD) ~= HEAD then return false end
  returned[#returned + 1] = {job.list, string.sub(envelope, string.find(envelope, '\n') + 1, -3)}
  Endings.forget(job)
  return true
end

-- Have these deliveries leave no record when they succeed.
function Inbound.keep_no_record(deliveries)
  local ids = {}
  for index, delivery in ipairs(deliveries) do ids[index] = delivery[1] end
  Jobs.load(ids)
  for _, delivery in ipairs(deliveries) do
    local job = Jobs.get(delivery[1])
    if job and job.token == delivery[2] then job.result_ttl = 0 end
  end
end

local function save_lists()
  -- Apps with a key prefix leave a claimed store alone.
  if is_loaded(Jobs) then Store.write('HSET', 'meta', 'claimed', 1) end
  for index = #returned, 1, -1 do call('RPUSH', unpack(returned[index])) end
  returned = {}
  placeholders.save()
end

function Inbound.save()
  if unlisted and Lanes.is_ready(unlisted) then push_placeholder(key_of_job(unlisted)) end
  save_lists()
end

local function name(value)
  return type(value) == 'string' and #value < 256 and string.match(value, '^[ -~]+$') or nil
end

-- A message's id replaces a finished job. Beside an unfinished or revoked one it gets a suffix.
local function free_id(id, seq)
  local other = id and Jobs.get(id)
  if other and Lanes.is_over(other) and not other.revoked_at then
    Endings.forget(other)
  elseif other or not id then
    return string.format('%s~%d', id or 'message', seq)
  end
  return id
end

-- How Celery begins its headers. After a base64 body, which has no quotes, these are the message's.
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

local function lease(item, seq, wanted)
  local line = item.line
  local job = Jobs.add({
    id = free_id(item.id, seq), task = item.task or '', queue = line.queue.name,
    priority = line.priority, list = line.key, result_ttl = lists.result_ttl, seq = seq,
    state = 'RUNNING', token = seq * TOKENS, deliveries = 1, worker = wanted.worker,
    enqueued_at = NOW, visible_at = NOW, started_at = NOW, lease_until = NOW + wanted.lease,
  })
  Lanes.place(job, true)
  Store.write('ZADD', 'order', seq, job.id)
  local envelope = HEAD .. cjson.encode(job.id) .. ',"task":' .. cjson.encode(job.task)
    .. ',"queue":' .. cjson.encode(job.queue) .. ',"args":[\n' .. item.message .. ']}'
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
  local before = Store.ask('HINCRBY', 'meta', 'seq', #popped) - #popped
  if before == 0 then Store.write('HSET', 'meta', 'version', 1) end
  for index, item in ipairs(popped) do
    jobs[index], envelopes[index] = lease(item, before + index, wanted)
  end
  return jobs, envelopes
end

-- What a queue has at one priority level, or nil. Placeholders of jobs that are gone are removed.
local function line_of(queue, level)
  local key, steps, ready = key_of(queue.name, level), lists.steps, 0
  if queue.has_jobs then
    local below = steps[level + 1] and '(' .. steps[level + 1] or '+inf'
    ready = Store.ask('ZCOUNT', 'ready:' .. queue.name, level > 1 and steps[level] or '-inf', below)
  end
  local size = count('LLEN', key)
  if size + ready == 0 then return end
  local marked = math.min(placeholders.get(key), size)
  if marked > ready then
    size, marked = size - call('LREM', key, ready - marked, lists.placeholder), ready
  end
  if marked ~= placeholders.get(key) then placeholders.add(key, marked - placeholders.get(key)) end
  return {queue = queue, key = key, size = size, ready = ready, priority = 0 - steps[level]}
end

local function is_placeholder(message)  -- another consumer may have encoded it again
  return #message < 2 * #lists.placeholder and string.find(message, lists.placeholder_tag, 1, true)
end

-- Take the next of a line: a message is popped, a ready job counted. False if there is none.
local function take_one(line, popped)
  while line.size > 0 and line.ready <= placeholders.get(line.key) do
    local message = call('RPOP', line.key)
    line.size = message and line.size - 1 or 0
    if message and not is_placeholder(message) then
      popped[#popped + 1] = {message = message, line = line}
      return true
    end
    if placeholders.get(line.key) > 0 then placeholders.add(line.key, -1) end
  end
  if line.ready == 0 then return false end
  line.ready, line.queue.quota = line.ready - 1, line.queue.quota + 1
  return true
end

-- Lease messages, and narrow the reservation to the ready jobs whose turn has come.
function Inbound.take(wanted)
  save_lists()
  local popped, left = {}, wanted.limit
  for _, queue in ipairs(wanted.queues) do
    queue.room, queue.quota = queue.quota or left, 0
    queue.has_jobs = Signals.top(queue.name) ~= nil
  end
  for level = 1, #lists.steps do
    local lines, turn = {}, 1
    for _, queue in ipairs(wanted.queues) do
      if left > 0 and queue.room > 0 then lines[#lines + 1] = line_of(queue, level) end
    end
    while left > 0 and #lines > 0 do
      local line = lines[turn]
      if line.queue.room > 0 and take_one(line, popped) then
        left, line.queue.room = left - 1, line.queue.room - 1
        if not lists.in_order then turn = turn + 1 end
      else
        table.remove(lines, turn)
      end
      if turn > #lines then turn = 1 end
    end
  end
  wanted.limit = wanted.limit - left - #popped
  return lease_all(popped, wanted)
end
