-- Fast path of exchange.lua for inbound lists: at most one ack of a message that leaves no record,
-- and at most one new message. It skips loading the shared modules, which halves the server's time.
-- In any other situation it changes nothing and falls through to exchange.lua.
--
-- KEYS   the common keys (see store.lua)
-- ARGS   those of exchange.lua; see InboundStore.exchange
-- ARGV   2: "exchange_message"
-- Reply  that of exchange.lua. The stored data is the same too.

local MARKER_TTL = 7 * 86400  -- see marker.lua
local UNACKED_FIELD, MAX_UNACKED_BYTES = 'taskmq:', 4096  -- see unacked.lua

-- A record with any other field has more to clean up, or affects other jobs.
local LEASED_FIELDS = {
  task = true, queue = true, priority = true, list = true, result_ttl = true, seq = true,
  state = true, token = true, deliveries = true, worker = true, unacked = true,
  sent_at = true, enqueued_at = true, visible_at = true, started_at = true, lease_until = true,
}

local args, prefix = cmsgpack.unpack(ARGV[1]), string.sub(KEYS[1], 1, -5)
local call, pack = redis.call, cmsgpack.pack
local wanted, lists, marker = args.reservation, args.lists, args.marker
local jobs, envelopes = KEYS[1], prefix .. 'envelopes'

local function leased_member(id)  -- see Indexes.leased_member
  return id .. '.' .. id .. '.' .. id
end

-- Whether the reservation gets at most one message, and the line that has it.
local function find_line()
  local queues, keys = wanted.queues, {}
  for level = 1, #lists.steps do
    for _, queue in ipairs(queues) do keys[#keys + 1] = key_of(lists, queue.name, level) end
  end
  local filled = redis.pcall('EXISTS', unpack(keys))
  if filled == 0 then return true end
  for index, key in ipairs(keys) do
    local size = redis.pcall('LLEN', key)
    if size ~= 0 then
      local line = {
        key = key, queue = queues[(index - 1) % #queues + 1],
        priority = 0 - lists.steps[math.ceil(index / #queues)],
      }
      return wanted.limit == 1 or filled == 1 and size == 1, line
    end
  end
end

-- Whether the store has a pause, a placeholder, or a job that may come before a message.
local function has_other_work()
  local keys = {prefix .. 'paused', prefix .. 'placeholders'}
  for _, queue in ipairs(wanted.queues) do
    for _, index in ipairs({'ready:', 'held:', 'expiring:', 'uncopied:'}) do
      keys[#keys + 1] = prefix .. index .. queue.name
    end
  end
  return call('EXISTS', unpack(keys)) > 0
end

-- Whether the server has lost no data, and the worker still waits for the reply.
local function is_marker_current(now)
  local in_jobs = tonumber(call('HGET', jobs, marker.name) or 0)
  if in_jobs > marker.next or marker.timeout_at and now > marker.timeout_at then return false end
  return marker.expected == 0
    or math.min(in_jobs, tonumber(call('HGET', envelopes, marker.name) or 0)) >= marker.expected
end

-- The job of an ack, if nothing has happened to it since its message was leased.
local function job_to_remove(settlement)
  local data = call('HGET', jobs, settlement[2])
  local job = data and cmsgpack.unpack(data)
  if not (job and job.list and job.state == 'RUNNING' and job.token == settlement[3]) then return end
  for field in pairs(job) do
    if not LEASED_FIELDS[field] then return end
  end
  job.id = settlement[2]
  return job
end

-- The next deadline of the queues, without the lease of "settled"; math.huge if there is none.
local function next_deadline(settled)
  local due, ended = math.huge, settled and leased_member(settled.id)
  for _, queue in ipairs(wanted.queues) do
    local delayed = call('ZRANGE', prefix .. 'delayed:' .. queue.name, '0', '0', 'WITHSCORES')
    local leased = call('ZRANGE', prefix .. 'leased:' .. queue.name, '0', '1', 'WITHSCORES')
    local is_ended = settled and settled.queue == queue.name and leased[1] == ended
    due = math.min(due, tonumber(delayed[2]) or due, tonumber(leased[is_ended and 4 or 2]) or due)
  end
  return due
end

local function remove(job)
  call('ZREM', prefix .. 'leased:' .. job.queue, leased_member(job.id))
  call('ZREM', prefix .. 'order', job.id)
  call('HDEL', jobs, job.id)
  call('HDEL', envelopes, job.id)
  if job.unacked then redis.pcall('HDEL', job.unacked, UNACKED_FIELD .. job.id) end
  call('PUBLISH', prefix .. 'job:' .. job.id, '')
end

-- Returns the delivery and its envelope.
local function lease(line, message, task, id, now)
  call('RPOP', line.key)
  local seq = call('HINCRBY', prefix .. 'meta', 'seq', '1')
  if seq == 1 then call('HSET', prefix .. 'meta', 'version', '1') end
  local job = record_of(lists, line, message, id, task, seq, wanted, now)
  local envelope = envelope_of(job, message, 1)
  if lists.unacked then
    local shown = #message > MAX_UNACKED_BYTES and placeholder_of(lists, job) or message
    local entry = '[' .. shown .. ',"",' .. cjson.encode(job.queue) .. ']'
    redis.pcall('HSET', lists.unacked, UNACKED_FIELD .. id, entry)
  end
  job.id, job.unacked = nil, lists.unacked
  call('HSET', jobs, id, pack(job))
  call('HSET', envelopes, id, envelope)
  call('ZADD', prefix .. 'leased:' .. job.queue, string.format('%.17g', job.lease_until), leased_member(id))
  call('ZADD', prefix .. 'order', string.format('%d', seq), id)
  call('SADD', prefix .. 'queues', job.queue)
  call('HSET', prefix .. 'last_deliveries', marker.name, pack({marker.next, id, job.token}))
  if args.watch_lock then release_watch_lock(args.watch_lock) end
  return {id, job.queue, job.priority, job.token}, envelope
end

local function write_marker(now)
  local step = string.format('%d', marker.next)
  call('HSET', jobs, marker.name, step)
  call('HSET', envelopes, marker.name, step)
  call('ZADD', prefix .. 'marker_ends', string.format('%.17g', now + MARKER_TTL), marker.name)
end

local function exchange_message()
  local is_lone, line = find_line()
  if not is_lone or has_other_work() then return end
  local now = args.now
  if not now then
    local time = call('TIME')
    now = tonumber(time[1]) + tonumber(time[2]) / 1000000
  end
  local settled = args.settlements and job_to_remove(args.settlements[1])
  if args.settlements and not settled or not is_marker_current(now) then return end
  local due = next_deadline(settled)
  if due <= now then return end
  local message, task, id
  if line then
    message = redis.pcall('LINDEX', line.key, '-1')
    if type(message) ~= 'string' or is_placeholder(lists, message) then return end
    task, id = identify(message)
    if not (task and id) or call('HEXISTS', jobs, id) == 1 then return end
  end

  local answer, taken = {now = now, lease_until = now + wanted.lease}, {}
  if settled or line then
    call('DEL', KEYS[2])  -- see exchange.lua
    call('HSET', prefix .. 'meta', 'claimed', '1')
    write_marker(now)
  end
  if settled then
    remove(settled)
    answer.settled = {0}  -- DONE in settle.lua
  end
  if line then
    answer.deliveries = {}
    answer.deliveries[1], taken[1] = lease(line, message, task, id, now)
    due = #message >= wanted.max_bytes and now or math.min(due, answer.lease_until)
  end
  if due < math.huge then answer.due = due end
  return {pack(answer), taken, {}}
end

local answer = exchange_message()
if answer then return answer end
