-- Fast path of exchange.lua for inbound lists: a few acks of messages, and a few new messages from
-- one list. It loads no module, and leaves the writes that are seldom needed to the full exchange
-- (see InboundStore.exchange). In any other situation it changes nothing and falls through.
--
-- KEYS   the common keys (see store.lua)
-- ARGS   those of exchange.lua
-- ARGV   2: "exchange_message"
-- Reply  that of exchange.lua. The stored jobs are the same too.

local MAX_MESSAGES = 16  -- they are read before the script knows whether it can take them

-- A record with any other field has more to clean up, or affects other jobs.
local LEASED_FIELDS = {
  task = true, queue = true, priority = true, list = true, result_ttl = true, seq = true,
  state = true, token = true, deliveries = true, worker = true, unacked = true,
  sent_at = true, enqueued_at = true, visible_at = true, started_at = true, lease_until = true,
}

local args, prefix = cmsgpack.unpack(ARGV[1]), string.sub(KEYS[1], 1, -5)
local call, pack, format = redis.call, cmsgpack.pack, string.format
local wanted, lists, marker = args.reservation, args.lists, args.marker
local acks, jobs, envelopes = args.settlements or {}, KEYS[1], prefix .. 'envelopes'

-- The fields to set in "jobs" and "envelopes", which the marker joins.
local step = format('%d', marker.next)
local new_records, new_envelopes = {marker.name, step}, {marker.name, step}

local function leased_member(id)  -- see Indexes.leased_member
  return id .. '.' .. id .. '.' .. id
end

-- Whether the store has a pause, a placeholder, or a job that may come before a message; and
-- whether it has delayed jobs.
local function find_other_work()
  local keys = {prefix .. 'paused', prefix .. 'placeholders'}
  for _, queue in ipairs(wanted.queues) do
    for _, index in ipairs({'ready:', 'held:', 'expiring:', 'uncopied:'}) do
      keys[#keys + 1] = prefix .. index .. queue.name
    end
  end
  local count = #keys
  for _, queue in ipairs(wanted.queues) do keys[#keys + 1] = prefix .. 'delayed:' .. queue.name end
  if call('EXISTS', unpack(keys)) == 0 then return false, false end
  return call('EXISTS', unpack(keys, 1, count)) > 0, true
end

-- The messages that the reservation gets, newest first, and their line. Nil if they may come from
-- several lists, or if there are too many.
local function peek()
  local queues, keys = wanted.queues, {}
  for level = 1, #lists.steps do
    for _, queue in ipairs(queues) do keys[#keys + 1] = key_of(lists, queue.name, level) end
  end
  local filled = redis.pcall('EXISTS', unpack(keys))
  if filled == 0 then return {} end
  if filled ~= 1 and wanted.limit > 1 then return end
  local most = args.room and 1 or MAX_MESSAGES
  local start = format('-%d', math.min(wanted.limit, most + 1))
  for index, key in ipairs(keys) do
    local messages = redis.pcall('LRANGE', key, start, '-1')
    if messages.err or #messages > most then return end
    if messages[1] then
      local priority = 0 - lists.steps[math.ceil(index / #queues)]
      return messages, {key = key, queue = queues[(index - 1) % #queues + 1], priority = priority}
    end
  end
end

-- The messages with their task and id, oldest first, and their size. Nil unless all are ordinary.
local function identify_all(messages)
  local items, bytes = {}, 0
  for index = #messages, 1, -1 do
    local message = messages[index]
    if is_placeholder(lists, message) then return end
    local task, id = identify(message)
    if not (task and id) or wanted.at_most_once and wanted.at_most_once[task] then return end
    items[#items + 1], bytes = {message = message, task = task, id = id}, bytes + #message
    if bytes >= wanted.max_bytes then break end
  end
  return items, bytes
end

-- Whether the server has lost no data, and the worker still waits for the reply.
local function is_marker_current(in_jobs, now)
  if in_jobs > marker.next or marker.timeout_at and now > marker.timeout_at then return false end
  return marker.expected == 0
    or math.min(in_jobs, tonumber(call('HGET', envelopes, marker.name) or 0)) >= marker.expected
end

-- The job of each ack. Nil if anything has happened to one since its message was leased, if an id
-- is in use, or if the marker is missing or out of date.
local function read_jobs(items, now)
  local names, seen, acked = {}, {}, {}
  for index, ack in ipairs(acks) do names[index] = ack[2] end
  for index, item in ipairs(items) do names[#acks + index] = item.id end
  local found = call('HMGET', jobs, marker.name, unpack(names))
  if names[1] and not found[1] or not is_marker_current(tonumber(found[1] or 0), now) then return end
  for index, id in ipairs(names) do
    local ack, data = acks[index], found[index + 1]
    if seen[id] or data and not ack then return end
    seen[id] = true
    if ack then
      local job = data and cmsgpack.unpack(data)
      if not (job and job.list and job.result_ttl and job.state == 'RUNNING' and job.token == ack[3]) then return end
      for field in pairs(job) do
        if not LEASED_FIELDS[field] then return end
      end
      acked[id] = job
    end
  end
  return acked
end

-- The next deadline of the queues once the acks are applied, or math.huge; and the names of the
-- queues that have leases now.
local function next_deadline(acked, has_delayed)
  local due, ended, in_use = math.huge, {}, {}
  for id in pairs(acked) do ended[leased_member(id)] = true end
  for _, queue in ipairs(wanted.queues) do
    if has_delayed then
      local delayed = call('ZRANGE', prefix .. 'delayed:' .. queue.name, '0', '0', 'WITHSCORES')
      due = math.min(due, tonumber(delayed[2]) or due)
    end
    local leased = call('ZRANGE', prefix .. 'leased:' .. queue.name, '0', format('%d', #acks), 'WITHSCORES')
    local at = 1
    while ended[leased[at]] do at = at + 2 end
    due, in_use[queue.name] = math.min(due, tonumber(leased[at + 1]) or due), leased[1]
  end
  return due, in_use
end

-- See APPLY.ack in settle.lua.
local function succeed(job, ack, now)
  local id, result, kept = ack[2], ack[4], ack[6]
  call('ZREM', prefix .. 'leased:' .. job.queue, leased_member(id))
  call('HDEL', envelopes, id)
  if job.unacked then redis.pcall('HDEL', job.unacked, UNACKED_FIELD .. id) end
  if job.result_ttl <= 0 then
    call('ZREM', prefix .. 'order', id)
    call('HDEL', jobs, id)
  else
    job.state, job.settled_as, job.finished_at = 'SUCCEEDED', 'ack', now
    job.lease_until, job.unacked, job.has_result = nil, nil, result and true or nil
    if result then call('HSET', prefix .. 'results', id, result) end
    if kept then call('HSET', envelopes, id, kept) end
    call('ZADD', prefix .. 'finished', format('%.17g', now + job.result_ttl), id)
    new_records[#new_records + 1], new_records[#new_records + 2] = id, pack(job)
  end
  call('PUBLISH', prefix .. 'job:' .. id, '')
end

-- See inbound_lease.lua. Returns the deliveries and their envelopes.
local function lease(items, line, now)
  for _ = 1, #items do call('RPOP', line.key) end
  local seq = call('HINCRBY', prefix .. 'meta', 'seq', format('%d', #items)) - #items
  if seq == 0 then call('HSET', prefix .. 'meta', 'version', '1', 'claimed', '1') end
  local deliveries, taken, noted = {}, {}, {marker.next}
  local leases, order, entries, copies = {}, {}, {}, {}
  local lease_until = format('%.17g', now + wanted.lease)
  for index, item in ipairs(items) do
    local id, at = item.id, 2 * index
    local job = record_of(lists, line, item.message, id, item.task, seq + index, wanted, now)
    deliveries[index], taken[index] = {id, job.queue, job.priority, job.token}, envelope_of(job, item.message, index)
    if lists.unacked then
      add_unacked(entries, job, placeholder_of(lists, job))
      add_unacked(copies, job, item.message)
    end
    job.id, job.unacked = nil, lists.unacked
    new_records[#new_records + 1], new_records[#new_records + 2] = id, pack(job)
    new_envelopes[at + 1], new_envelopes[at + 2] = id, taken[index]
    leases[at - 1], leases[at] = lease_until, leased_member(id)
    order[at - 1], order[at] = format('%d', job.seq), id
    noted[at], noted[at + 1] = id, job.token
  end
  if entries[1] then redis.pcall('HSET', lists.unacked, unpack(entries)) end
  if copies[1] then without_replication(redis.pcall, 'HSET', lists.unacked, unpack(copies)) end
  call('ZADD', prefix .. 'leased:' .. line.queue.name, unpack(leases))
  call('ZADD', prefix .. 'order', unpack(order))
  call('HSET', prefix .. 'last_deliveries', marker.name, pack(noted))
  return deliveries, taken
end

local function exchange_message()
  local has_other_work, has_delayed = find_other_work()
  if has_other_work then return end
  local messages, line = peek()
  if not messages then return end
  local items, bytes = identify_all(messages)
  if not items then return end
  local now = args.now
  if not now then
    local time = call('TIME')
    now = tonumber(time[1]) + tonumber(time[2]) / 1000000
  end
  local acked = read_jobs(items, now)
  if not acked then return end
  local due, queues_in_use = next_deadline(acked, has_delayed)
  if due <= now then return end

  -- The first write is a ZREM or an RPOP, which a full server accepts (see exchange.lua).
  local answer, taken = {now = now, lease_until = now + wanted.lease, settled = {}}, {}
  for _, delivery in ipairs(args.unrecorded or {}) do
    if acked[delivery[1]] then acked[delivery[1]].result_ttl = 0 end
  end
  for index, ack in ipairs(acks) do
    succeed(acked[ack[2]], ack, now)
    answer.settled[index] = 0  -- DONE in settle.lua
  end
  if line then
    answer.deliveries, taken = lease(items, line, now)
    due = bytes >= wanted.max_bytes and now or math.min(due, answer.lease_until)
    if not queues_in_use[line.queue.name] then call('SADD', prefix .. 'queues', line.queue.name) end
    if args.watch_lock then release_watch_lock(args.watch_lock, #items) end
  end
  if line or acks[1] then
    call('HSET', jobs, unpack(new_records))
    call('HSET', envelopes, unpack(new_envelopes))
  end
  if due < math.huge then answer.due = due end
  return {pack(answer), taken, {}}
end

local answer = exchange_message()
if answer then return answer end
