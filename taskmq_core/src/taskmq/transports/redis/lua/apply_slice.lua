-- Apply the next slice of a staged batch, or of a staged fan-out. See slices.py.
--
-- ARGS.count commits the batch first, if it has that many slices. A slice has "entries" (see
-- intake.lua), "links" (pairs of a job and some of its dependencies) or "roots" (ids to queue).
-- The answer: how many slices are left, or -1 if some are missing, and the ids that existed already.

local key = 'staged:' .. ARGS.name

local function finish(left, existing)
  if left == 0 then
    Store.ask('UNLINK', key)
    Store.write('ZREM', 'staged', ARGS.name)
  else
    Store.write('ZADD', 'staged', NOW + ARGS.abandoned_after, ARGS.name)
  end
  commit()
  return {left, existing}
end

if Store.ask('HEXISTS', key, 'parent') == 1 then
  return finish(Dependencies.continue_fan_out(ARGS.name), {})
end
if ARGS.count and Store.ask('HEXISTS', key, 'next') == 0 then
  if Store.ask('HLEN', key) ~= ARGS.count then
    Store.ask('UNLINK', key)
    return {-1, {}}
  end
  Store.ask('HSETNX', 'meta', 'version', 1)
  Store.ask('HSET', key, 'next', 1, 'count', ARGS.count, 'base', Store.ask('HINCRBY', 'meta', 'seq', 0))
  Store.ask('PERSIST', key)
end
local number, count, base = unpack(Store.fields(key, {'next', 'count', 'base'}))
if not number then  -- another process has finished it
  Store.ask('ZREM', 'staged', ARGS.name)
  return {0, {}}
end
local slice, existing = cmsgpack.unpack(Store.ask('HGET', key, number)), {}

-- A job of this batch that still waits. One that existed before stays as it is.
local function waiting(id)
  local job = Jobs.get(id)
  return job and job.state == 'WAITING' and job.seq > tonumber(base) and job
end

if slice.entries then
  local batch = Intake.accept(slice.entries)
  for index, other in ipairs(batch.others) do existing[index] = other[2] end
  local size = #batch.entries
  Intake.store(batch.entries, Store.ask('HINCRBY', 'meta', 'seq', size) - size)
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
    Moves.move(job, 'dependencies_met')
  end
end

Store.ask('HDEL', key, number)
Store.ask('HINCRBY', key, 'next', 1)
return finish(count - number, existing)
