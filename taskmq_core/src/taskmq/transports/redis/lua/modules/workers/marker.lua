-- A worker's marker shows whether the server has lost writes. recovery.py says how it is used.
--
-- ARGS.marker: "name", the number that the worker last saw stored ("expected"), and the "next" one.
-- The number is a field of the hashes "jobs" and "envelopes", so it is lost whenever they are.
-- "unanswered" are the numbers of exchanges whose reply the worker did not get. "timeout_at" is
-- when it stops waiting for this one, by the server's clock.

local MARKER_TTL = 7 * 86400
local marker = ARGS.marker
local in_jobs, in_envelopes

local function read()
  in_jobs = in_jobs or tonumber(Store.call('HGET', 'jobs', marker.name) or 0)
  in_envelopes = in_envelopes or tonumber(Store.call('HGET', 'envelopes', marker.name) or 0)
end

-- Detect data loss. Returns the number of the last exchange whose writes survived, or nil if no
-- write was lost.
function Marker.loss()
  if marker.expected == 0 then return end
  read()
  if math.min(in_jobs, in_envelopes) < marker.expected then return in_jobs end
end

function Marker.write()
  read()
  local number = string.format('%d', math.max(in_jobs, marker.next))
  Store.write('HSET', 'jobs', marker.name, number)
  Store.write('HSET', 'envelopes', marker.name, number)
  Store.write('ZADD', 'marker_ends', NOW + MARKER_TTL, marker.name)
end

-- Whether the worker no longer waits for the reply: it has timed out, or a later exchange has run.
function Marker.is_abandoned()
  read()
  return in_jobs > marker.next or marker.timeout_at and NOW > marker.timeout_at
end

-- Record the deliveries of this exchange (bare ids, or lists as in exchange.lua), in case its reply
-- is lost.
function Marker.record_deliveries(deliveries)
  local noted = {marker.next}
  for _, each in ipairs(deliveries) do
    local is_plain = type(each) == 'string'
    noted[#noted + 1] = is_plain and each or each[1]
    noted[#noted + 1] = is_plain and PlainRecord.FIRST_TOKEN or each[4]
  end
  Store.write('HSET', 'last_deliveries', marker.name, cmsgpack.pack(noted))
end

-- Settlements that release the deliveries which never reached the worker.
function Marker.releases()
  local data = Store.call('HGET', 'last_deliveries', marker.name)
  local noted, releases = data and cmsgpack.unpack(data) or {}, {}
  for _, step in ipairs(marker.unanswered) do
    if step == noted[1] then
      for index = 2, #noted, 2 do releases[#releases + 1] = {'release', noted[index], noted[index + 1]} end
    end
  end
  return releases
end

function Marker.delete(name)
  Store.write('HDEL', 'last_deliveries', name)
  Store.write('HDEL', 'jobs', name)
  Store.write('HDEL', 'envelopes', name)
  Store.write('ZREM', 'marker_ends', name)
end
