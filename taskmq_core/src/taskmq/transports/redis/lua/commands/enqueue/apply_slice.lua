-- Apply the next slice of a staged batch, of a staged fan-out, or of a cascade. See slices.py.
-- A slice has "entries" (see intake.lua), "links" (pairs of a job and some of its dependencies) or
-- "roots" (ids to queue).
--
-- KEYS   the common keys (see store.lua)
-- ARGS   name: the staged work, or "cascade"
--        count: if given, first commit the batch, provided that this many slices were uploaded
--        abandoned_after: seconds until maintenance takes over the remaining slices
-- Reply  {slices left (-1 if some are missing), duplicates}. A duplicate is an entry's id and the
--        id of the job that it duplicates. They are nil if no slice was left.

local key = 'staged:' .. ARGS.name

local function finish(left, existing)
  if left == 0 then
    Store.call('UNLINK', key)
    Store.write('ZREM', 'staged', ARGS.name)
  else
    Store.write('ZADD', 'staged', NOW + ARGS.abandoned_after, ARGS.name)
  end
  commit()
  return {left, existing}
end

if ARGS.name == 'cascade' then
  local left = Dependencies.continue_cascade()
  commit()
  return {left, {}}
end
if Store.call('HEXISTS', key, 'parent') == 1 then
  return finish(Dependencies.continue_fan_out(ARGS.name), {})
end
if ARGS.count and Store.call('HEXISTS', key, 'next') == 0 then
  if Store.call('HLEN', key) ~= ARGS.count then
    Store.call('UNLINK', key)
    return {-1, {}}
  end
  Store.call('HSETNX', 'meta', 'version', 1)
  Store.call('HSET', key, 'next', 1, 'count', ARGS.count, 'base', Store.call('HINCRBY', 'meta', 'seq', 0))
  Store.call('PERSIST', key)
end
local number, count, base = unpack(Store.fields(key, {'next', 'count', 'base'}))
if not number then  -- another process has finished it
  Store.call('ZREM', 'staged', ARGS.name)
  return {0, false}
end
local slice, existing = cmsgpack.unpack(Store.call('HGET', key, number)), {}

-- The job, if it belongs to this batch and is still waiting. Jobs that existed before are left
-- alone.
local function waiting(id)
  local job = Jobs.get(id)
  return job and job.state == 'WAITING' and job.seq > tonumber(base) and job
end

if slice.entries then
  local batch = Intake.accept(slice.entries, true)
  for index, other in ipairs(batch.others) do existing[index] = {slice.entries[other[1]].job.id, other[2]} end
  local size = #batch.entries
  Intake.store(batch.entries, Store.call('HINCRBY', 'meta', 'seq', size) - size)
end
local links = {}
for _, link in ipairs(slice.links or {}) do
  local job = waiting(link[1])
  if job then links[#links + 1] = {job, link[2]} end
end
Dependencies.link(links)
Jobs.load(slice.roots or {})
for _, id in ipairs(slice.roots or {}) do
  local job = waiting(id)
  if job then
    job.joins, job.pending, job.visible_at = nil, nil, math.max(NOW, job.eta or NOW)
    Transitions.move(job, 'dependencies_met')
  end
end

Store.call('HDEL', key, number)
Store.call('HINCRBY', key, 'next', 1)
return finish(count - number, existing)
