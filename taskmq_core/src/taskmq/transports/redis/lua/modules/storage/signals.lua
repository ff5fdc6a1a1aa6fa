-- Wake the listeners of queues and jobs.
--
-- A reservation is published only if its lease ends before every deadline that the queue had when
-- the call began, since listeners must then wake earlier. That message carries the sender's id, so
-- the sender can ignore it. All other changes are always published.

local watched = {}  -- by queue: the next deadline before the reservation
local settled = {}  -- by queue: the earliest end of the leases that this call has removed
local changed = {}  -- by queue: the message to publish
local readied = {}

local CHUNK = 32

-- The queues that may have a key of one of these kinds. Of many queues, most have none, and one
-- command rules out a whole chunk of them.
function Signals.with_keys(names, kinds)
  if #names <= CHUNK then return names end
  Store.flush_all()
  local found = {}
  for first = 1, #names, CHUNK do
    local last, keys = math.min(first + CHUNK - 1, #names), {}
    for _, kind in ipairs(kinds) do
      local prefix = PREFIX .. kind
      for index = first, last do keys[#keys + 1] = prefix .. names[index] end
    end
    if call('EXISTS', unpack(keys)) > 0 then
      for index = first, last do found[#found + 1] = names[index] end
    end
  end
  return found
end

-- The highest ready priority of a queue, or nil.
function Signals.top(queue)
  local first = Store.call('ZRANGE', 'ready:' .. queue, 0, 0, 'WITHSCORES')
  return first[2] and 0 - tonumber(first[2])
end

local function first_score(key)
  local first = Store.call('ZRANGE', key, 0, 0, 'WITHSCORES')
  return first[2] and tonumber(first[2])
end

-- A queue's next deadline (a delayed job or a lease end), or nil.
function Signals.due(queue)
  local visible, ended = first_score('delayed:' .. queue), first_score('leased:' .. queue)
  return visible and ended and math.min(visible, ended) or visible or ended
end

-- Record a queue's next deadline before reserving from it.
function Signals.watch(queue)
  watched[queue] = Signals.due(queue) or false
  return watched[queue]
end

-- `watch` for these queues, of which only "timed" may have a deadline.
function Signals.watch_all(names, timed)
  for _, name in ipairs(names) do watched[name] = false end
  for _, name in ipairs(timed) do Signals.watch(name) end
end

-- Whether this call has added a job to a queue.
function Signals.has_added_job(queue)
  return readied[queue] or changed[queue]
end

-- Record the end of a removed lease. Listeners still expect to wake by then.
function Signals.lease_removed(queue, lease_until)
  if lease_until and lease_until > NOW then
    settled[queue] = math.min(lease_until, settled[queue] or lease_until)
  end
end

-- The next deadline after reserving. Listeners are notified if it became earlier.
function Signals.watched_due(queue)
  local before = math.min(watched[queue] or math.huge, settled[queue] or math.huge)
  local due = Signals.due(queue)
  if due and due < before then changed[queue] = changed[queue] or ARGS.sender end
  return due
end

-- Notify a queue's listeners unconditionally.
function Signals.changed(queue)
  changed[queue] = ''
end

-- A queue has a new ready job. Listeners are not notified if this call also reserves it.
function Signals.readied(queue)
  readied[queue] = true
end

function Signals.ended(id)
  call('PUBLISH', PREFIX .. 'job:' .. id, '')
end

function Signals.send()
  for queue in pairs(readied) do
    if watched[queue] == nil or Signals.top(queue) then changed[queue] = '' end
  end
  for queue, message in pairs(changed) do call('PUBLISH', PREFIX .. 'queue:' .. queue, message) end
end
