-- List the job ids in some indexes, in store order.
--
-- KEYS   the common keys (see store.lua)
-- ARGS   lanes: name prefixes of per-queue indexes
--        queue: optional; only the indexes of this queue
--        shared: names of global indexes
--        most: the largest number of ids for which a full scan would be slower
-- Reply  the ids, or nil if there are more than "most"

local queues = ARGS.queue and {ARGS.queue} or call('SMEMBERS', PREFIX .. 'queues')

local keys, total = {}, 0
local function add(lane, name)
  local key = PREFIX .. name
  local size = call('ZCARD', key)
  if size > 0 then keys[#keys + 1] = {lane, key} end
  total = total + size
end

for _, lane in ipairs(ARGS.lanes) do
  for _, queue in ipairs(queues) do add(lane, lane .. ':' .. queue) end
end
for _, name in ipairs(ARGS.shared) do add(name, name) end
if total > ARGS.most then return false end

local function id_of(lane, member)
  if lane == 'ready' then return string.sub(member, 15) end  -- see Indexes.member
  if lane == 'leased' then return string.sub(member, 1, (#member - 2) / 3) end
  return member
end

local ids, seen = {}, {}
for _, each in ipairs(keys) do
  for _, member in ipairs(call('ZRANGE', each[2], 0, -1)) do
    local id = id_of(each[1], member)
    if not seen[id] then
      seen[id] = true
      ids[#ids + 1] = id
    end
  end
end
local places, sorted = {}, {}
for index, id in ipairs(ids) do
  places[id] = tonumber(call('ZSCORE', PREFIX .. 'order', id) or 0)
  sorted[index] = id
end
table.sort(sorted, function(one, other) return places[one] < places[other] end)
return sorted
