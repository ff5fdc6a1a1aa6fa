-- Fast path: store jobs without a key, limits, fairness, dependencies or capacity. It skips the
-- shared modules, which inspect each job.
--
-- KEYS   the common keys (see store.lua), then the receipt (see receipts.py)
-- ARGS   runs: groups of consecutive, similar jobs. Each has the queue, priority, eta or false,
--          expires_at or false, the start of the record, and the ids.
--        sizes: the length of each envelope
--        now: the time, if the caller has an injected clock
-- ARGV   2: the concatenated envelopes
-- Reply  that of enqueue.lua. If any queue uses fair scheduling, new jobs need a rank, so the
--        script stores nothing and returns "turns".

local PREFIX = string.sub(KEYS[1], 1, -5)
local ARGS, DATA = cmsgpack.unpack(ARGV[1]), ARGV[2]
local call, format, sub, pack = redis.call, string.format, string.sub, struct.pack
local MAX_VALUES = 3000  -- per command
local FIRST = pack('>I7', 0)  -- rank 0 sorts before all fairly scheduled jobs
local runs, sizes = ARGS.runs, ARGS.sizes

if call('EXISTS', PREFIX .. 'present') == 1 then return 'turns' end
local NOW = ARGS.now
if not NOW then
  local time = call('TIME')
  NOW = tonumber(time[1]) + tonumber(time[2]) / 1000000
end

-- This is the first write, so a server at maxmemory aborts the script here.
local seq = call('HINCRBY', PREFIX .. 'meta', 'seq', #sizes) - #sizes
if seq == 0 then call('HSET', PREFIX .. 'meta', 'version', 1) end

-- Send values in as few commands as possible. Returns the sum of the replies.
local function send(name, key, values, option)
  local sum = 0
  for from = 1, #values, MAX_VALUES do
    local last = math.min(from + MAX_VALUES - 1, #values)
    if option then
      sum = sum + call(name, PREFIX .. key, option, unpack(values, from, last))
    else
      sum = sum + call(name, PREFIX .. key, unpack(values, from, last))
    end
  end
  return sum
end

-- Add all jobs to the "order" set. Returns, by position, whether the id is a duplicate.
local function add_to_order()
  local order, size, number = {}, 0, seq
  local suffixes, hundreds = {}, ''  -- cached digits: formatting each number is slower
  for suffix = 0, 99 do suffixes[suffix] = format('%02d', suffix) end
  for _, run in ipairs(runs) do
    for _, id in ipairs(run[6]) do
      number = number + 1
      local suffix = number % 100
      if suffix == 0 or size == 0 then hundreds = format('%d', (number - suffix) / 100) end
      order[size + 1], order[size + 2] = hundreds .. suffixes[suffix], id
      size = size + 2
    end
  end
  if send('ZADD', 'order', order, 'NX') == #sizes then return {} end
  local is_duplicate = {}
  for index = 1, #sizes do
    is_duplicate[index] = tonumber(call('ZSCORE', PREFIX .. 'order', order[2 * index])) ~= seq + index
  end
  return is_duplicate
end

local is_duplicate = add_to_order()
local jobs, envelopes, others = {}, {}, {}
local lanes, queues = {}, {}  -- ZADD arguments by key; the set of queues
local size, index, from = 0, 0, 1  -- offsets in "jobs", in the batch, and in DATA

local function lane_of(name, queue)
  local key = name .. ':' .. queue
  local lane = lanes[key]
  if not lane then
    lane = {}
    lanes[key], queues[queue] = lane, true
  end
  return lane
end

for _, run in ipairs(runs) do
  local queue, priority, eta, expires_at, record, ids = unpack(run)
  local is_delayed = eta and eta > NOW
  local lane = lane_of(is_delayed and 'delayed' or 'ready', queue)
  local expiring = expires_at and lane_of('expiring', queue)
  local taken = #lane
  local score = format('%.17g', is_delayed and eta or 0 - priority)
  local expiry = expires_at and format('%.17g', expires_at)
  -- Complete the record. In MessagePack, 203 starts a float64 and 207 a uint64.
  record = record .. pack('>dc11Bdc4BB', NOW, '\170visible_at', 203, is_delayed and eta or NOW,
    '\163seq', 207, 0)
  for _, id in ipairs(ids) do
    index = index + 1
    local data = sub(DATA, from, from + sizes[index] - 1)
    from = from + sizes[index]
    if is_duplicate[index] then
      others[#others + 1] = {index, id}
    else
      local place = pack('>I7', seq + index)
      jobs[size + 1], jobs[size + 2] = id, record .. place
      envelopes[size + 1], envelopes[size + 2] = id, data
      size = size + 2
      lane[taken + 1], lane[taken + 2] = score, is_delayed and id or FIRST .. place .. id
      taken = taken + 2
      if expiring then
        expiring[#expiring + 1] = expiry
        expiring[#expiring + 1] = id
      end
    end
  end
end

send('HSET', 'jobs', jobs)
send('HSET', 'envelopes', envelopes)
for key, values in pairs(lanes) do send('ZADD', key, values) end
for queue in pairs(queues) do
  call('SADD', PREFIX .. 'queues', queue)
  call('PUBLISH', PREFIX .. 'queue:' .. queue, '')
end
return #others > 0 and cmsgpack.pack({others = others}) or ''
