-- Release a named lease.
--
-- KEYS   the common keys (see store.lua)
-- ARGS   name, owner: the lease and its holder
-- Reply  1, or 0 if this owner does not hold it

local data = call('HGET', PREFIX .. 'leases', ARGS.name)
local lease = data and cmsgpack.unpack(data)
if not lease or lease[1] ~= ARGS.owner or lease[2] <= NOW then return 0 end
call('ZREM', PREFIX .. 'lease_ends', ARGS.name)
return call('HDEL', PREFIX .. 'leases', ARGS.name)
