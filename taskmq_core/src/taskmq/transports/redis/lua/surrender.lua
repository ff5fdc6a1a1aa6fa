-- Release a named lease. Returns 0 if this owner does not hold it.

local data = call('HGET', PREFIX .. 'leases', ARGS.name)
local lease = data and cmsgpack.unpack(data)
if not lease or lease[1] ~= ARGS.owner or lease[2] <= NOW then return 0 end
call('ZREM', PREFIX .. 'lease_ends', ARGS.name)
return call('HDEL', PREFIX .. 'leases', ARGS.name)
