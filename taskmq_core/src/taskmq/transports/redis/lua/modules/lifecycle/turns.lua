-- Weighted round-robin between the queues that have jobs of one priority.

local function is_before(one, other)
  return one.served < other.served or one.served == other.served and one.place < other.place
end

Turns.is_before = is_before

-- Set "served" on each queue, the virtual time of its next turn. Returns the current virtual time.
function Turns.load(queues)
  local names = {''}
  for index, queue in ipairs(queues) do names[index + 1] = queue.name end
  local served = Store.fields('turns', names)
  local present = tonumber(served[1] or 0)
  for index, queue in ipairs(queues) do
    queue.served = math.max(tonumber(served[index + 1] or present), present)
  end
  return present
end

-- Returns the current virtual time, and the queues that can be served within the next "limit" jobs.
-- The other queues' jobs need not be counted.
local function next_queues(level, limit)
  local present, line = Turns.load(level), {}
  for index, queue in ipairs(level) do
    queue.taken = 0
    line[index] = queue
  end
  if #line > limit then
    table.sort(line, is_before)
    for index = #line, limit + 1, -1 do line[index] = nil end
  end
  return present, line
end

-- Share a limit among queues in proportion to their weights. Sets "taken" on each queue.
function Turns.share(level, priority, limit, counts)
  local score, open = 0 - priority, {}
  local present, line = next_queues(level, limit)
  for index, queue in ipairs(line) do
    local count = counts[queue.name] or Store.call('ZCOUNT', 'ready:' .. queue.name, score, score)
    queue.available = math.min(count, queue.quota or count)
    open[index] = queue
  end
  while limit > 0 and #open > 0 do
    local best = 1
    for index = 2, #open do
      if is_before(open[index], open[best]) then best = index end
    end
    local queue = open[best]
    present = queue.served
    queue.served = queue.served + 1 / queue.weight
    queue.taken = queue.taken + 1
    limit = limit - 1
    if queue.taken == queue.available then table.remove(open, best) end
  end
  Store.write('HSET', 'turns', '', string.format('%.17g', present))
  for _, queue in ipairs(line) do
    if queue.taken > 0 then
      Store.write('HSET', 'turns', queue.name, string.format('%.17g', queue.served))
    end
  end
end
