-- A worker's marker shows whether the server has lost writes. recovery.py says how it is used.
--
-- ARGS.marker: "name", the number that the worker last saw stored ("expected"), and the "next" one.
-- The number is a field of the hashes "jobs" and "envelopes", so it is lost whenever they are.

local MARKER_TTL = 7 * 86400
local marker = ARGS.marker
local in_jobs, in_envelopes

local function read()
  in_jobs = in_jobs or tonumber(Store.ask('HGET', 'jobs', marker.name) or 0)
  in_envelopes = in_envelopes or tonumber(Store.ask('HGET', 'envelopes', marker.name) or 0)
end

-- Nil, or after a loss the number of the last step whose records have survived.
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

function Marker.delete(name)
  Store.write('HDEL', 'jobs', name)
  Store.write('HDEL', 'envelopes', name)
  Store.write('ZREM', 'marker_ends', name)
end
