-- Read jobs and everything that waits for them, breadth first, for a worker's copies.
--
-- ARGS.running: jobs of which only the dependents are read. ARGS.waiting: jobs to read whole.
-- The answer: the ids that are left for another call, and for each job that was read its id and its
-- dependents, and for a waiting one also its record, its envelope and its dependencies.

local MOST = 500
local queue, seen, found, bytes = {}, {}, {}, 0

local function visit(ids)
  for _, id in ipairs(ids) do
    if not seen[id] then seen[id], queue[#queue + 1] = true, id end
  end
end

local function dependents_of(id, job)
  local ids = job.has_more and Store.ask('LRANGE', 'dependents:' .. id, 0, -1) or {}
  if job.child then table.insert(ids, 1, job.child) end
  visit(ids)
  return ids
end

for index, data in ipairs(Store.fields('jobs', ARGS.running)) do
  local id = ARGS.running[index]
  if data then found[#found + 1] = {id, dependents_of(id, cmsgpack.unpack(data))} end
end
visit(ARGS.waiting)
local position = 1
while queue[position] and position <= MOST and bytes < ARGS.max_bytes do
  local id = queue[position]
  local data = Store.ask('HGET', 'jobs', id)
  local job = data and cmsgpack.unpack(data)
  local envelope = job and job.state == 'WAITING' and Store.ask('HGET', 'envelopes', id)
  if envelope then
    found[#found + 1] = {id, dependents_of(id, job), data, envelope, Store.ask('HKEYS', 'edges:' .. id)}
    bytes = bytes + #envelope
  end
  position = position + 1
end
local left = {}
for index = position, #queue do left[#left + 1] = queue[index] end
return {left, found}
