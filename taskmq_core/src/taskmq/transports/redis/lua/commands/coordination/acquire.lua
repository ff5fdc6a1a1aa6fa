-- Acquire or renew a named lease.
--
-- KEYS   the common keys (see store.lua)
-- ARGS   name, owner, ttl: the lease, its holder, and its duration in seconds
-- Reply  1, or 0 if another owner holds it

local data = call('HGET', PREFIX .. 'leases', ARGS.name)
local lease = data and cmsgpack.unpack(data)
if lease and lease[1] ~= ARGS.owner and NOW < lease[2] then return 0 end
if not lease and ARGS.ttl == 0 then return 1 end
call('HSET', PREFIX .. 'leases', ARGS.name, cmsgpack.pack({ARGS.owner, NOW + ARGS.ttl}))
call('ZADD', PREFIX .. 'lease_ends', NOW + ARGS.ttl, ARGS.name)
return 1
