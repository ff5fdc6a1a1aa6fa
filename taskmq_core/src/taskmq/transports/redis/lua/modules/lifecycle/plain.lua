-- Fast path for plain jobs, which affect no other job, are leased once, and succeed. Their records
-- are edited without decoding: see plain_records.lua.

local format, sub = string.format, string.sub
local FIELDS, TAKEN_FIELDS = PlainRecord.FIELDS, PlainRecord.TAKEN_FIELDS
local DONE = 0

-- Memoize a function of a record's prefix.
local function memoize_by_head(make)
  return setmetatable({}, {__index = function(known, head)
    local value = make(head)
    known[head] = value
    return value
  end})
end

local leased_heads, lease_suffix  -- prefixes and suffix of the records leased by this reservation

local function prepare(wanted)
  local lease_until = NOW + wanted.lease
  lease_suffix = PlainRecord.lease_suffix(NOW, wanted.worker)
  leased_heads = memoize_by_head(function(head) return PlainRecord.leased(head, lease_until) end)
end

-- Whether a record may be that of an at-most-once job: it has one of these two encoded fields.
local function may_need_free_slot(data)
  return string.find(data, '\170on_receipt\195', FIELDS, true) or string.find(data, '\174max_deliveries\1', FIELDS, true)
end

-- Lease up to "limit" jobs from the head of a line, stopping at the first that is not plain, or that
-- may need one of the "free" slots and comes too late. Returns the number leased.
function Plain.lease(queue, priority, ids, limit, wanted, free)
  if not leased_heads then prepare(wanted) end
  local found, has_loaded_jobs = Store.fields('jobs', ids), is_loaded(Jobs)
  local jobs, leases, size = {}, {}, 0
  local lease_until = format('%.17g', NOW + wanted.lease)
  for index = 1, math.min(#ids, limit) do
    local id, data = ids[index], found[index]
    local head = data and leased_heads[sub(data, 1, FIELDS - 1)]
    if not head or has_loaded_jobs and Jobs.is_known(id) then break end
    if free and index > free and (wanted.at_most_once or may_need_free_slot(data)) then break end
    jobs[size + 1], jobs[size + 2] = id, head .. sub(data, FIELDS) .. lease_suffix
    leases[size + 1], leases[size + 2] = lease_until, Indexes.leased_member(id)
    size = size + 2
  end
  if size > 0 then
    Store.send('HSET', 'jobs', jobs)
    Store.send('ZADD', 'leased:' .. queue, leases)
    local first = wanted.aging and Store.call('ZCOUNT', 'ready:' .. queue, '-inf', '(' .. 0 - priority) or 0
    Store.call('ZREMRANGEBYRANK', 'ready:' .. queue, first, first + size / 2 - 1)
  end
  return size / 2
end

local function ids_of(settlements)
  local ids, seen = {}, {}
  for index, settlement in ipairs(settlements) do
    local id = settlement[2]
    if seen[id] then return end
    seen[id], ids[index] = true, id
  end
  return ids
end

-- Apply the acks of plain jobs, and record them in "outcomes". Does nothing if a job appears twice.
function Plain.settle(settlements, outcomes)
  local ids = ids_of(settlements)
  if not ids then return end
  local found = Store.fields('jobs', ids)
  local ends = memoize_by_head(function(head) return PlainRecord.succeeded(head, NOW) end)
  local jobs, done, finished, results, kept, leased, size = {}, {}, {}, {}, {}, {}, 0
  for index, id in ipairs(ids) do
    local kind, _, token, result, _, envelope = unpack(settlements[index], 1, 6)
    local data = found[index]
    local ending = kind == 'ack' and token == PlainRecord.FIRST_TOKEN and data
      and ends[sub(data, 1, FIELDS - 1)]
    if ending then
      local queue = PlainRecord.queue(data, TAKEN_FIELDS)
      local members = leased[queue]
      if not members then
        members = {}
        leased[queue] = members
      end
      members[#members + 1] = Indexes.leased_member(id)
      local head = ending.without
      if result and ending.with then
        head = ending.with
        results[#results + 1] = id
        results[#results + 1] = result
      end
      if envelope then
        kept[#kept + 1] = id
        kept[#kept + 1] = envelope
      end
      done[size / 2 + 1] = id
      jobs[size + 1], jobs[size + 2] = id, head .. sub(data, TAKEN_FIELDS)
      finished[size + 1], finished[size + 2] = ending.deadline, id
      size = size + 2
      outcomes[index] = DONE
      Signals.ended(id)
    end
  end
  for queue, members in pairs(leased) do Store.send('ZREM', 'leased:' .. queue, members) end
  Store.send('HSET', 'jobs', jobs)
  Store.send('HDEL', 'envelopes', done)
  Store.send('HSET', 'envelopes', kept)
  Store.send('ZADD', 'finished', finished)
  Store.send('HSET', 'results', results)
end
