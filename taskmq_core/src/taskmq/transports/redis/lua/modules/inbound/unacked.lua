-- Show the jobs that workers have taken in the hash ARGS.lists.unacked, which other programs add to
-- the length of the lists. It is only a view: the store never reads a job from it, and a server
-- may refuse every write to it.
--
-- A job has an entry from its delivery until it ends or its queue's last worker stops. Its record
-- has the hash's key in "unacked", so a script without ARGS.lists removes the entry too.

local FIELD = 'taskmq:'
local MAX_VALUES = 3000  -- per command
local FOREVER = 10 * 365 * 86400  -- a longer delay is a wait for a signal or for children
local MAX_MESSAGE_BYTES = 4096  -- a larger message is not stored twice, and gets a placeholder
Unacked.messages = {}  -- by job: the message that this call has taken from a list
local removed, added = {}, {}  -- arguments of HDEL and HSET, by key

local function append(commands, key, first, second)
  local values = commands[key]
  if not values then
    values = {}
    commands[key] = values
  end
  values[#values + 1] = first
  values[#values + 1] = second
end

-- Whether a job runs, or will run again without anything else happening first.
local function is_pending(job)
  if job.state == 'RUNNING' then return true end
  local is_queued = job.state == 'QUEUED' or job.state == 'RETRYING'
  return is_queued and not job.parked_at and job.visible_at < NOW + FOREVER
end

function Unacked.remove(job)
  append(removed, job.unacked, FIELD .. job.id)
  job.unacked = nil
end

-- Add or remove the entry of a job that is about to be saved.
function Unacked.update(job)
  if job.unacked then
    if not is_pending(job) then Unacked.remove(job) end
  elseif (job.list or job.workflow) and job.state == 'RUNNING' then
    job.unacked = ARGS.lists.unacked
    local message = job.task ~= '' and Unacked.messages[job]  -- without a task, it may not be JSON
    if not message or #message > MAX_MESSAGE_BYTES then message = Inbound.placeholder_of(job) end
    append(added, job.unacked, FIELD .. job.id, '[' .. message .. ',"",' .. cjson.encode(job.queue) .. ']')
  end
end

-- Remove the entries whose job has ended without this module: on a worker of an earlier release, or
-- by an eviction. Each call examines about "limit" entries, and continues after the call before.
function Unacked.remove_stale(key, limit)
  local cursor = Store.call('HGET', 'meta', 'unacked_cursor') or '0'
  local page = redis.pcall('HSCAN', key, cursor, 'MATCH', FIELD .. '*', 'COUNT', limit)
  if page.err then return end
  local ids = {}
  for index = 1, #page[2], 2 do ids[#ids + 1] = string.sub(page[2][index], #FIELD + 1) end
  Jobs.load(ids)
  for _, id in ipairs(ids) do
    local job = Jobs.get(id)
    if not (job and job.unacked) then
      append(removed, key, FIELD .. id)
    elseif not is_pending(job) then
      Jobs.save(job)
    end
  end
  if page[1] ~= '0' then
    Store.write('HSET', 'meta', 'unacked_cursor', page[1])
  elseif cursor ~= '0' then
    Store.write('HDEL', 'meta', 'unacked_cursor')
  end
end

local function send(name, commands)
  for key, values in pairs(commands) do
    for from = 1, #values, MAX_VALUES do
      redis.pcall(name, key, unpack(values, from, math.min(from + MAX_VALUES - 1, #values)))
    end
  end
end

-- Removals come first, since a new job may have the id of a deleted one.
function Unacked.save()
  send('HDEL', removed)
  send('HSET', added)
  removed, added = {}, {}
end
