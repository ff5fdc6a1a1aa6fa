-- Fair scheduling within a line (one priority of one queue). See taskmq.transports._fair.
--
-- A job's turn consists of its rank (virtual start time), turn_length, and turn_key (nil if no key
-- is charged). "present" has each line's virtual time, "served:LINE" the end of each key's last
-- turn, and "turns:LINE:KEY" the key's jobs that have not been served yet.

local UNIT = 1048576
local presents = {}

local function line_of(job)
  return #job.queue .. ':' .. job.queue .. job.priority
end

local function present(line)
  if presents[line] == nil then
    local rank = Store.call('HGET', 'present', line)
    presents[line] = rank and tonumber(rank)
  end
  return presents[line]
end

local function set_present(line, rank)
  presents[line] = rank
  Store.write('HSET', 'present', line, string.format('%.17g', rank))
end

local function served(line, key)
  return tonumber(Store.call('ZSCORE', 'served:' .. line, key) or 0)
end

local function turns_of(line, key)
  return 'turns:' .. line .. ':' .. key
end

-- Assign a rank to a new job. "fair" is its key and turn length, or nil.
function Fair.assign_turn(job, fair)
  local line = line_of(job)
  local now = present(line)
  if not now then
    if not fair then return end
    now = UNIT
    set_present(line, now)
  end
  local key, length = '', UNIT
  if fair then key, length = fair[1], fair[2] end
  local start = math.max(now, served(line, key))
  local last = Store.call('ZREVRANGE', turns_of(line, key), 0, 0, 'WITHSCORES')
  if last[1] then start = math.max(start, tonumber(last[2]) + Jobs.get(last[1]).turn_length) end
  job.rank, job.turn_key, job.turn_length = start, key, length
  Store.write('ZADD', turns_of(line, key), start, job.id)
end

-- Index the turn of a job from another store, where its line had the virtual time "now".
function Fair.import_turn(job, now)
  local line = line_of(job)
  if now > (present(line) or 0) then set_present(line, now) end
  if job.turn_key then Store.write('ZADD', turns_of(line, job.turn_key), job.rank, job.id) end
end

-- Remove a job from its key's pending turns.
function Fair.remove_turn(job)
  if job.turn_key then Store.write('ZREM', turns_of(line_of(job), job.turn_key), job.id) end
end

-- Do not charge the key for a job that never ran.
function Fair.refund_turn(job)
  Fair.remove_turn(job)
  job.turn_key = nil
end

-- Clear the turn of a job that moves to another line.
function Fair.clear_turn(job)
  Fair.remove_turn(job)
  job.rank, job.turn_key, job.turn_length = nil, nil, nil
end

-- Advance the virtual time of a line whose jobs were reserved, and charge their keys.
function Fair.serve(jobs)
  local line, rank, is_used = nil, 0, false
  local ends = {}
  for _, job in ipairs(jobs) do
    if job.rank > 0 then
      line = line or line_of(job)
      rank, is_used = math.max(rank, job.rank), true
      if job.turn_key then
        ends[job.turn_key] = math.max(ends[job.turn_key] or 0, job.rank + job.turn_length)
        Store.write('ZREM', turns_of(line, job.turn_key), job.id)
      end
    end
  end
  if not is_used then return end
  set_present(line, math.max(rank, present(line) or 0))
  for key, finish in pairs(ends) do
    if finish > served(line, key) then Store.write('ZADD', 'served:' .. line, finish, key) end
  end
end

local function is_idle(line)
  local length, start = string.match(line, '^(%d+):()')
  local queue = string.sub(line, start, start + length - 1)
  for _, lane in ipairs({'ready:', 'leased:', 'delayed:', 'held:', 'waiting:'}) do
    if Store.call('EXISTS', lane .. queue) == 1 then return false end
  end
  return true
end

-- Delete "served" entries that the line's virtual time has passed. In a queue without unfinished
-- jobs, the time first moves past all of them.
function Fair.prune_served()
  local lines = Store.call('HGETALL', 'present')
  for index = 1, #lines, 2 do
    local line, key = lines[index], 'served:' .. lines[index]
    local last = Store.call('ZRANGE', key, -1, -1, 'WITHSCORES')[2]
    if last and is_idle(line) then
      set_present(line, math.max(tonumber(last), tonumber(lines[index + 1])))
      Store.call('UNLINK', key)
    elseif last then
      Store.call('ZREMRANGEBYSCORE', key, '-inf', lines[index + 1])
    end
  end
end
