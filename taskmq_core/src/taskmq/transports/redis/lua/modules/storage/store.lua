-- The current time, key names, and buffered writes that send many values in one command.
--
-- Every command takes two common keys. KEYS[1] is "{namespace}:jobs". The scripts compute all other
-- keys from its prefix, so they have the same cluster slot. KEYS[2] is a key that never exists.
--
-- ARGS in a command's header are the fields of ARGV[1], a MessagePack map. It can also have "now".
--
-- Changed records are saved only by commit(), so a refused call leaves them as they were.

local PREFIX = string.sub(KEYS[1], 1, -5)
local ARGS = cmsgpack.unpack(ARGV[1])
local call, unpack = redis.call, unpack

local NOW = ARGS.now  -- set by a caller with an injected clock
if not NOW then
  local time = call('TIME')
  NOW = tonumber(time[1]) + tonumber(time[2]) / 1000000
end

local Store = {}
Store.may_defer = false  -- set by scripts whose caller finishes a cascade: see dependencies_cascade.lua
local MAX_VALUES = 3000  -- per command
local pending = {}  -- by key: a command and its buffered values
local texts = {}  -- formatted numbers, cached because Redis would format each again

local function flush(key)
  local command = pending[key]
  if command then
    pending[key] = nil
    call(unpack(command, 1, command.count))
  end
end

-- Buffer a write. It is sent before the next other command on the key, or at the end.
function Store.write(name, key, first, second)
  local command = pending[key]
  if command and (command[1] ~= name or command.count > MAX_VALUES) then
    flush(key)
    command = nil
  end
  if not command then
    command = {name, PREFIX .. key, count = 2}
    pending[key] = command
  end
  if type(first) == 'number' then
    local text = texts[first]
    if not text then
      text = string.format('%.17g', first)
      texts[first] = text
    end
    first = text
  end
  local count = command.count + 1
  command[count] = first
  if second ~= nil then
    count = count + 1
    command[count] = second
  end
  command.count = count
end

-- Run a command now, after flushing the key's buffered writes.
function Store.call(name, key, ...)
  if pending[key] then flush(key) end
  return call(name, PREFIX .. key, ...)
end

-- HMGET of many fields.
function Store.fields(key, names)
  local count = #names
  if count == 0 then return {} end
  if pending[key] then flush(key) end
  if count <= MAX_VALUES then return call('HMGET', PREFIX .. key, unpack(names)) end
  local values = {}
  for start = 1, count, MAX_VALUES do
    local last = math.min(start + MAX_VALUES - 1, count)
    local part = call('HMGET', PREFIX .. key, unpack(names, start, last))
    for index = 1, last - start + 1 do values[start + index - 1] = part[index] end
  end
  return values
end

-- Run a command with many values now, in chunks. Does nothing without values.
function Store.send(name, key, values)
  if pending[key] then flush(key) end
  for from = 1, #values, MAX_VALUES do
    call(name, PREFIX .. key, unpack(values, from, math.min(from + MAX_VALUES - 1, #values)))
  end
end

function Store.flush_all()
  for key in pairs(pending) do flush(key) end
end

-- Named counters in a hash. A counter of 0 is deleted.
function Store.counters(key)
  local values, changed = {}, {}
  local counters = {}
  function counters.get(name)
    if not values[name] then values[name] = tonumber(Store.call('HGET', key, name) or 0) end
    return values[name]
  end
  function counters.add(name, change)
    values[name] = counters.get(name) + change
    changed[name] = true
  end
  function counters.save()
    for name in pairs(changed) do
      if values[name] > 0 then
        Store.write('HSET', key, name, values[name])
      else
        Store.write('HDEL', key, name)
      end
    end
    changed = {}
  end
  return counters
end

-- Finish the call: refill gates, flush all writes, and publish wake-ups. Unused modules are not
-- loaded.
local function commit()
  if is_loaded(Ordering) then Ordering.release_first_jobs() end
  if is_loaded(Gates) then
    Gates.refill()
    Gates.save()
  end
  if is_loaded(Inbound) then Inbound.save() end
  if is_loaded(Jobs) then Jobs.save_all() end
  Store.flush_all()
  if is_loaded(Signals) then Signals.send() end
end
