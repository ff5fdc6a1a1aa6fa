-- Order ready jobs by priority and age. taskmq.transports._aging has the design.
--
-- With many queues, the hash "ages" caches what was last read of each: when, and the time since which
-- the first job of each line has waited. Jobs only leave a line's head or join its end, so that gives
-- an upper bound for the queue's level, and a queue is read again only once it may be next. A job that
-- returns to the head can be older, so each reservation also renews a few entries.

local MAX_RENEWED = 8
local CACHE_SECONDS = 3600  -- the hash is then built anew, without the queues that are gone

-- The time from which a ready job ages. "data" is its stored record. It is not loaded into Jobs,
-- which would keep it from the fast path for plain jobs.
local function waiting_since(id, data)
  local job = Jobs.is_known(id) and Jobs.get(id) or data and cmsgpack.unpack(data)
  if not job then return NOW end
  if job.gate and string.sub(job.gate, 1, 5) == 'rate:' then return job.started_at or job.enqueued_at end
  return job.visible_at
end

-- The score of a ready set's next line, or nil.
local function next_score(key, above)
  return Store.call('ZRANGEBYSCORE', key, above, '+inf', 'WITHSCORES', 'LIMIT', 0, 1)[2]
end

local function is_before(one, other)
  return one.level > other.level or one.level == other.level and one.priority < other.priority
end

-- Read the heads of a queue's lines. Returns its cache entry: {now, priority, since, priority, ...}.
local function read_heads(queue)
  local key, entry = 'ready:' .. queue.name, {NOW}
  local head = Store.call('ZRANGE', key, 0, 0, 'WITHSCORES')
  while head[1] do
    local id = Indexes.id(head[1])
    entry[#entry + 1] = 0 - tonumber(head[2])
    entry[#entry + 1] = waiting_since(id, Store.call('HGET', 'jobs', id))
    head = Store.call('ZRANGEBYSCORE', key, '(' .. head[2], '+inf', 'WITHSCORES', 'LIMIT', 0, 1)
  end
  Store.write('HSET', 'ages', queue.name, cmsgpack.pack(entry))
  queue.is_read = true
  return entry
end

-- Set "level" and "priority" on a queue, from its best line. A line that is new since the entry was
-- read has waited no longer than that, and is no higher than the top one.
local function rank(queue, entry, interval)
  local best, best_priority = queue.top + math.floor(math.max(0, NOW - entry[1]) / interval), queue.top
  for index = 2, #entry, 2 do
    local priority = entry[index]
    local level = priority + math.floor(math.max(0, NOW - entry[index + 1]) / interval)
    if level >= best then best, best_priority = level, priority end
  end
  queue.level, queue.priority = best, best_priority
end

local function is_next(one, other)
  if one.level == other.level and one.priority == other.priority then return Turns.is_before(one, other) end
  return is_before(one, other)
end

local function rank_from_cache(queues, interval)
  local names, renewed = {}, 0
  for index, queue in ipairs(queues) do names[index] = queue.name end
  for index, cached in ipairs(Store.fields('ages', names)) do
    local queue, entry = queues[index], cached and cmsgpack.unpack(cached)
    queue.is_read = false
    if not entry then
      entry = read_heads(queue)
    elseif renewed < MAX_RENEWED and math.abs(NOW - entry[1]) >= interval then
      entry, renewed = read_heads(queue), renewed + 1
    end
    rank(queue, entry, interval)
  end
end

-- Those of the queues that have the next "count" jobs, as far as their first jobs tell. Each queue
-- must have its "top" priority set.
function Aging.oldest_queues(queues, count, interval)
  Turns.load(queues)
  rank_from_cache(queues, interval)
  local depth = count
  repeat
    table.sort(queues, is_next)
    local has_moved = false
    for index = 1, math.min(depth, #queues) do
      local queue = queues[index]
      local level, priority = queue.level, queue.priority
      if not queue.is_read then rank(queue, read_heads(queue), interval) end
      has_moved = has_moved or level ~= queue.level or priority ~= queue.priority
    end
    depth = 2 * depth
  until not has_moved
  if Store.call('TTL', 'ages') == -1 then Store.call('EXPIRE', 'ages', CACHE_SECONDS) end
  for index = #queues, count + 1, -1 do queues[index] = nil end
  return queues
end

-- The priorities to reserve in turn, from the first "count" jobs of each line. A step has a
-- "priority", and "counts": the number of jobs that each queue has for it, by name.
function Aging.plan_steps(queues, count, interval)
  local steps, by_name = {}, {}
  for _, queue in ipairs(queues) do
    local key = 'ready:' .. queue.name
    local score = next_score(key, '-inf')
    while score do
      local ids = Indexes.ids(Store.call('ZRANGEBYSCORE', key, score, score, 'LIMIT', 0, count))
      local records, priority, since, step = Store.fields('jobs', ids), 0 - tonumber(score), NOW, nil
      for index = #ids, 1, -1 do
        since = math.min(since, waiting_since(ids[index], records[index]))
        local level = priority + math.floor((NOW - since) / interval)
        if not step or step.level ~= level then
          local name = level .. ':' .. priority
          if not by_name[name] then
            by_name[name] = {level = level, priority = priority, counts = {}}
            steps[#steps + 1] = by_name[name]
          end
          step = by_name[name]
        end
        step.counts[queue.name] = (step.counts[queue.name] or 0) + 1
      end
      score = next_score(key, '(' .. score)
    end
  end
  table.sort(steps, is_before)
  return steps
end
