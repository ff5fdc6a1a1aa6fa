-- Choose between the messages and the ready jobs of each queue. Continues inbound.lua.

local at_most_once_priority  -- of the last such message that has come up

-- The state of a queue at one priority level, or nil if it is empty. Removes surplus placeholders
-- that name no job. One that does stays until its turn, like the message of a revoked task.
local function line_of(queue, level)
  local key, steps, ready = key_of(lists, queue.name, level), lists.steps, 0
  if queue.top then
    local below = steps[level + 1] and '(' .. steps[level + 1] or '+inf'
    ready = Store.call('ZCOUNT', 'ready:' .. queue.name, level > 1 and steps[level] or '-inf', below)
    ready = ready - (queue.timed or 0)  -- taken by `take_timed`
  end
  local size = count('LLEN', key)
  local has_retries = queue.has_held and Store.call('EXISTS', 'behind:' .. key) == 1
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

-- Whether the first ready job of a line is a native job that has never been delivered.
local function starts_with_new_job(line)
  if line.is_native == nil then
    local key = 'ready:' .. line.queue.name
    local first = Store.call('ZRANGEBYSCORE', key, 0 - line.priority, '+inf', 'LIMIT', 0, 1)[1]
    local job = first and Jobs.get(Indexes.id(first))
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

-- Move the step that a placeholder names to this line's queue, if somebody has moved the placeholder
-- here from another list. Returns whether it has moved.
local function follow_placeholder(line, message)
  line.own_route = line.own_route or '"routing_key":' .. cjson.encode(line.queue.name)
  if string.find(message, line.own_route, 1, true) then return end
  local id = string.match(message, '"id": ?"([^"\\]+)"')
  local job = id and Jobs.get(id)
  if not job or job.queue == line.queue.name or job.token > 0 or not Indexes.is_ready(job) then return end
  local source = key_of_job(job)
  if placeholders.get(source) > 0 then placeholders.add(source, -1) end
  Indexes.remove(job)
  if job.limits then Gates.departed(job) end
  if job.turn_length then Fair.clear_turn(job) end
  job.queue, job.gate = line.queue.name, nil
  Jobs.save(job)
  has_had_its_turn = job
  Indexes.add(job)
  line.ready = line.ready + 1
  return true
end

-- Pop the next message of a line, or add its next ready job to the quota. False if it is empty.
local function take_one(line, popped, at_most_once, is_slot_free)
  release_retries(line)
  while line.size > 0 and is_turn_of_list(line) do
    if room and lacks_room(line.key) then
      if line.ready <= placeholders.get(line.key) then return false end  -- steps wait their turn
      break
    end
    if is_next_at_most_once(line.key, at_most_once) then
      at_most_once_priority = line.priority
      if not is_slot_free then return false end
    end
    local message = call('RPOP', line.key)
    if room and message then use_room(message) end
    line.size = message and line.size - 1 or 0
    if line.has_retries then taken.add(line.key, 1) end
    if message and not is_placeholder(lists, message) then
      popped[#popped + 1] = {message = message, line = line}
      bytes = bytes + #message
      return true
    end
    if message and follow_placeholder(line, message) then break end
    local is_for_a_step = placeholders.get(line.key) > 0
    if is_for_a_step then placeholders.add(line.key, -1) end
    if is_for_a_step and line.ready > 0 then break end
    release_retries(line)
  end
  if line.ready == 0 then return false end
  line.ready, line.queue.quota = line.ready - 1, line.queue.quota + 1
  return true
end

-- Add the due timed messages at the front of each queue's priority level to its quota, so that they
-- do not wait for the lists of earlier queues. Returns how many more jobs are wanted.
local function take_timed(queues, level, left)
  for _, queue in ipairs(queues) do  -- native jobs above the first level come first
    if level == 1 and queue.room > 0 and queue.top and queue.top > 0 then return left end
  end
  for _, queue in ipairs(queues) do
    local most, score = math.min(left, queue.room), lists.steps[level]
    local members = most > 0 and queue.top
      and Store.call('ZRANGEBYSCORE', 'ready:' .. queue.name, score, score, 'LIMIT', 0, most)
    queue.timed = 0
    for _, member in ipairs(members or {}) do
      local job = Jobs.get(Indexes.id(member))
      if not (job and Indexes.is_timed(job)) then break end
      left, queue.room, queue.quota = left - 1, queue.room - 1, queue.quota + 1
      queue.timed = queue.timed + 1
    end
  end
  return left
end

-- Whether `Inbound.take` has stopped before the reservation was filled, although more may wait.
function Inbound.is_unfinished(wanted)
  -- Only the worker knows how much of its room these messages have really used.
  if Inbound.is_throttled and limited_taken + etas_taken > 0 then return true end
  return Inbound.waiting ~= nil or released >= MAX_RELEASED or bytes >= wanted.max_bytes
end

-- Lease messages, and narrow the reservation to the ready jobs whose turn has come. The worker sorts
-- its deliveries, so with an at-most-once message it gets no more than it has free slots.
function Inbound.take(wanted)
  save_lists()
  local popped, left = {}, wanted.limit
  local function is_slot_free() return wanted.limit - left < (wanted.free_slots or math.huge) end
  local function is_cut() return at_most_once_priority and not is_slot_free() end
  for _, queue in ipairs(wanted.queues) do
    queue.room, queue.quota = queue.quota or left, 0
    queue.top = Signals.top(queue.name)
    -- One command finds that neither key exists, which is the usual case.
    local keys = Store.call('EXISTS', 'held:' .. queue.name, PREFIX .. 'uncopied:' .. queue.name)
    local uncopied = keys > 0 and Store.call('EXISTS', 'uncopied:' .. queue.name) or 0
    queue.has_held, wanted.has_uncopied = keys > uncopied, wanted.has_uncopied or uncopied > 0
  end
  for level = 1, #lists.steps do
    if is_cut() then break end
    if lists.in_order and #wanted.queues > 1 then left = take_timed(wanted.queues, level, left) end
    local lines, turn = {}, 1
    for _, queue in ipairs(wanted.queues) do
      if left > 0 and queue.room > 0 then lines[#lines + 1] = line_of(queue, level) end
    end
    while left > 0 and #lines > 0 and bytes < wanted.max_bytes and not is_cut() do
      local line = lines[turn]
      if line.queue.room > 0 and take_one(line, popped, wanted.at_most_once, is_slot_free()) then
        left, line.queue.room = left - 1, line.queue.room - 1
        if not lists.in_order then turn = turn + 1 end
      else
        table.remove(lines, turn)
      end
      if turn > #lines then turn = 1 end
    end
  end
  Inbound.waiting = is_cut() and at_most_once_priority or nil
  wanted.free_slots = wanted.free_slots and math.max(0, wanted.free_slots - #popped)
  wanted.limit = wanted.limit - left - #popped
  return lease_all(popped, wanted)
end
