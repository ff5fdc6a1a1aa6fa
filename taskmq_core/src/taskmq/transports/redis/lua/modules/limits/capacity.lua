-- Enforce queue capacity. See taskmq.transports._capacity.

local DROPPED = 'queue_full'
local PROMOTED = 5000

local function depths(queue)
  Indexes.promote(queue, PROMOTED)
  local ready = Store.call('ZCARD', 'ready:' .. queue)
  return ready, Store.call('ZCARD', 'delayed:' .. queue) + Store.call('ZCARD', 'held:' .. queue)
end

-- Append the ready jobs to drop from a queue: lowest priority first, then oldest first.
local function find_lowest(queue, count, jobs)
  local key, below = 'ready:' .. queue, '+inf'
  while count > 0 do
    local score = Store.call('ZREVRANGEBYSCORE', key, below, '-inf', 'WITHSCORES', 'LIMIT', 0, 1)[2]
    local line = Store.call('ZRANGEBYSCORE', key, score, score, 'LIMIT', 0, count)
    for _, job in ipairs(Jobs.all(Indexes.ids(line))) do jobs[#jobs + 1] = job end
    count, below = count - #line, '(' .. score
  end
end

-- Dead-letter the jobs together, so that side effects of one do not change which are dropped.
local function drop(jobs)
  for _, job in ipairs(jobs) do
    Fair.refund_turn(job)
    job.dead_reason = DROPPED
  end
  Endings.dead_letter_all(jobs)
  if is_loaded(Gates) then Gates.refill() end
end

-- Make room for new jobs. If they cannot fit, change nothing and return an error for the full
-- queue.
function Capacity.make_room(entries)
  local order, capacities, new = {}, {}, {}
  for _, entry in ipairs(entries) do
    local queue = entry.job.queue
    if entry.capacity then
      if not capacities[queue] then order[#order + 1] = queue end
      capacities[queue] = entry.capacity
    end
    if not entry.after then new[queue] = (new[queue] or 0) + 1 end
  end
  local lowest = {}
  for _, queue in ipairs(order) do
    if new[queue] then
      local limit, drops = capacities[queue][1], capacities[queue][2]
      local ready, others = depths(queue)
      local excess = ready + others + new[queue] - limit
      if excess > (drops and ready or 0) then
        return {error = 'full', queue = queue, depth = ready + others, count = new[queue],
          capacity = limit}
      end
      if excess > 0 then find_lowest(queue, excess, lowest) end
    end
  end
  if #lowest > 0 then drop(lowest) end
end
