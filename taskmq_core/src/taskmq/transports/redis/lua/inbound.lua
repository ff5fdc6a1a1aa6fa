-- Inbound lists: JSON messages that other programs push, popped and leased as jobs in one step.
-- inbound.py describes ARGS.lists.
--
-- Order between a list and the ready jobs of its queue and priority:
-- * A workflow step that becomes ready pushes a placeholder, so that it counts in the list's length
--   and waits its turn.
-- * A retry is held until the messages that were in the list have been taken. "behind:LIST" has the
--   value that the list's counter in "taken" must reach. The counter exists only meanwhile.
-- * A job that has had its turn (due, reclaimed) runs before the list.
-- * New native jobs alternate with messages.
local lists = ARGS.lists
local HEAD = '{"v":1,"codec":"inbound","id":'
local TOKENS = 1024  -- per job: a later message may reuse its id, but never one of its tokens
local placeholders = Store.counters('placeholders')  -- by list
local taken = Store.counters('taken')  -- by list
local FIRST_COUNT = 1000000  -- above 0, because a returned message counts backwards
local MOST_RELEASED = 1000  -- retries in one exchange
local message_is_next = Store.counters('alternation')  -- by list: 1 or 0
local released, bytes = 0, 0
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

-- Keep a job that has just returned to its queue behind the messages that wait there.
function Inbound.hold_behind_list(job)
  local key = key_of_job(job)
  local size = count('LLEN', key)
  if size == 0 then return end
  if taken.get(key) <= 0 then taken.add(key, FIRST_COUNT - taken.get(key)) end
  job.behind = taken.get(key) + size
  Moves.hold(job)
  Store.write('ZADD', 'behind:' .. key, job.behind, job.id)
end

-- Whether a job is held behind a list, and will be released.
function Inbound.is_behind_list(job)
  return job.behind and Store.ask('ZSCORE', 'behind:' .. key_of_job(job), job.id)
end

-- End the wait of a job behind a list.
function Inbound.release(job)
  Lanes.remove(job)
  job.held, job.behind = nil, nil
  Jobs.save(job)
  Lanes.place(job)
end

-- Release the retries of a line whose turn has come. A wait that is longer than the list is over
-- too: something else has taken the messages.
local function release_retries(line)
  local key = 'behind:' .. line.key
  while line.has_retries and released < MOST_RELEASED do
    line.first_retry = line.first_retry or Store.ask('ZRANGE', key, 0, 0, 'WITHSCORES')
    local id, turn = line.first_retry[1], tonumber(line.first_retry[2])
    if not id then
      line.has_retries = false
      return taken.add(line.key, 0 - taken.get(line.key))
    end
    local ahead = turn - taken.get(line.key)
    if ahead > 0 and ahead <= line.size then return end
    Store.write('ZREM', key, id)
    released, line.first_retry = released + 1, nil
    local job = Jobs.get(id)
    if job and job.held and job.behind then
      Inbound.release(job)
      if Lanes.is_ready(job) then line.ready = line.ready + 1 end
    end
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

-- Give a restored job what `lease` gives to a message.
function Inbound.adopt(job, envelope)
  if string.sub(envelope, 1, #HEAD) == HEAD then
    job.list, job.result_ttl = key_of_job(job), lists.result_ttl
  end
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
  for index = #returned, 1, -1 do
    local key = returned[index][1]
    call('RPUSH', key, returned[index][2])
    if taken.get(key) > 0 then taken.add(key, -1) end
  end
  returned = {}
  placeholders.save()
  taken.save()
  message_is_next.save()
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

-- "index" orders the messages of one exchange by their "enqueued_at".
local function lease(item, seq, index, wanted)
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
  local before = Store.ask('HINCRBY', 'meta', 'seq', #popped) - #popped
  if before == 0 then Store.write('HSET', 'meta', 'version', 1) end
  for index, item in ipairs(popped) do
    jobs[index], envelopes[index] = lease(item, before + index, index, wanted)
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
  local has_retries = queue.has_held and Store.ask('EXISTS', 'behind:' .. key) == 1
  if size + ready == 0 and not has_retries then return end
  local marked = math.min(placeholders.get(key), size)
  if marked > ready then
    size, marked = size - call('LREM', key, ready - marked, lists.placeholder), ready
  end
  if marked ~= placeholders.get(key) then placeholders.add(key, marked - placeholders.get(key)) end
  return {
    queue = queue, key = key, size = size, ready = ready, priority = 0 - steps[level],
    has_retries = has_retries,
  }
end

local function is_placeholder(message)  -- another consumer may have encoded it again
  return #message < 2 * #lists.placeholder and string.find(message, lists.placeholder_tag, 1, true)
end

-- Whether the first ready job of a line is a native job that has never been delivered.
local function starts_with_new_job(line)
  if line.is_native == nil then
    local key = 'ready:' .. line.queue.name
    local first = Store.ask('ZRANGEBYSCORE', key, 0 - line.priority, '+inf', 'LIMIT', 0, 1)[1]
    local job = first and Jobs.get(Lanes.id(first))
    line.is_native = job and job.token == 0 or false
  end
  return line.is_native
end

-- Whether the list comes before the ready jobs of its line.
local function is_turn_of_list(line)
  local marked = placeholders.get(line.key)
  if line.ready <= marked then return true end
  if line.size <= marked or not starts_with_new_job(line) then return false end
  local is_next = message_is_next.get(line.key) > 0
  message_is_next.add(line.key, is_next and -1 or 1)
  return is_next
end

-- Take the next of a line: a message is popped, a ready job counted. False if there is none.
local function take_one(line, popped)
  release_retries(line)
  while line.size > 0 and is_turn_of_list(line) do
    local message = call('RPOP', line.key)
    line.size = message and line.size - 1 or 0
    if line.has_retries then taken.add(line.key, 1) end
    if message and not is_placeholder(message) then
      popped[#popped + 1] = {message = message, line = line}
      bytes = bytes + #message
      return true
    end
    local is_for_a_step = placeholders.get(line.key) > 0
    if is_for_a_step then placeholders.add(line.key, -1) end
    if is_for_a_step and line.ready > 0 then break end
    release_retries(line)
  end
  if line.ready == 0 then return false end
  line.ready, line.queue.quota = line.ready - 1, line.queue.quota + 1
  return true
end

-- Whether `Inbound.take` has stopped before the reservation was filled, although more may wait.
function Inbound.is_unfinished(wanted)
  return released >= MOST_RELEASED or bytes >= wanted.max_bytes
end

-- Lease messages, and narrow the reservation to the ready jobs whose turn has come.
function Inbound.take(wanted)
  save_lists()
  local popped, left = {}, wanted.limit
  for _, queue in ipairs(wanted.queues) do
    queue.room, queue.quota = queue.quota or left, 0
    queue.has_jobs = Signals.top(queue.name) ~= nil
    queue.has_held = Store.ask('EXISTS', 'held:' .. queue.name) == 1
  end
  for level = 1, #lists.steps do
    local lines, turn = {}, 1
    for _, queue in ipairs(wanted.queues) do
      if left > 0 and queue.room > 0 then lines[#lines + 1] = line_of(queue, level) end
    end
    while left > 0 and #lines > 0 and bytes < wanted.max_bytes do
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
