-- Delete the named leases that have ended. Dedup keys are such leases.
--
-- "lease_ends" indexes the hash "leases" by expiry. Earlier releases write only the hash, so the
-- index can be out of date or lack entries.

local function expiry(data)
  return cmsgpack.unpack(data)[2]
end

-- Index the next page of the hash, if the index has fewer entries. Returns whether pages are left.
local function index_missing(limit)
  local count = Store.call('HLEN', 'leases')
  if count == 0 or count <= Store.call('ZCARD', 'lease_ends') then return false end
  local cursor = Store.call('HGET', 'meta', 'lease_cursor') or '0'
  local next_cursor, entries = unpack(Store.call('HSCAN', 'leases', cursor, 'COUNT', limit))
  for index = 1, #entries, 2 do
    Store.write('ZADD', 'lease_ends', expiry(entries[index + 1]), entries[index])
  end
  if next_cursor == '0' then
    Store.write('HDEL', 'meta', 'lease_cursor')
  else
    Store.write('HSET', 'meta', 'lease_cursor', next_cursor)
  end
  return next_cursor ~= '0'
end

-- Delete up to "limit" ended leases. Returns whether more work may be left.
function Leases.retire(limit)
  local is_incomplete = index_missing(limit)
  local names = Store.call('ZRANGEBYSCORE', 'lease_ends', '-inf', NOW, 'LIMIT', 0, limit)
  for index, data in ipairs(Store.fields('leases', names)) do
    if data and expiry(data) > NOW then
      Store.write('ZADD', 'lease_ends', expiry(data), names[index])
    else
      Store.write('HDEL', 'leases', names[index])
      Store.write('ZREM', 'lease_ends', names[index])
    end
  end
  return is_incomplete or #names == limit
end
