-- Leave rate-limited, ETA and at-most-once tasks in their list if the worker has no room for them.
-- Continues inbound.lua. See Room in inbound.py for ARGS.room.

local room = ARGS.room
local limited_taken, etas_taken = 0, 0

-- Whether a message needs room as a rate-limited task, and as an ETA task. Protocol 1 has its task
-- and its ETA inside the encoded body, so it may be both.
local function needs_room(message)
  local task = identify(message)
  if not task and is_placeholder(lists, message) then return end
  local is_limited = room.limited and (not task or string.find(room.tasks, '\n' .. task .. '\n', 1, true))
  local has_eta = room.etas
    and (not task or string.find(message, '"eta": "', 1, true) or string.find(message, '"eta":"', 1, true))
  return is_limited, has_eta
end

local function use_room(message)
  local is_limited, has_eta = needs_room(message)
  if is_limited then limited_taken = limited_taken + 1 end
  if has_eta then etas_taken = etas_taken + 1 end
end

-- Whether the next message of a list may be that of one of these at-most-once tasks.
local function is_next_at_most_once(key, tasks)
  local message = tasks and redis.pcall('LINDEX', key, -1)
  if type(message) ~= 'string' or is_placeholder(lists, message) then return false end
  local task = identify(message)
  return not task or tasks[task] == true
end

-- Whether the next message of a list has to stay there.
local function lacks_room(key)
  local no_limited = room.limited and limited_taken >= room.limited
  local no_etas = room.etas and etas_taken >= room.etas
  local message = (no_limited or no_etas) and redis.pcall('LINDEX', key, -1)
  if type(message) ~= 'string' then return false end
  local is_limited, has_eta = needs_room(message)
  local must_stay = no_limited and is_limited or no_etas and has_eta
  if must_stay then Inbound.is_throttled = true end
  return must_stay
end
