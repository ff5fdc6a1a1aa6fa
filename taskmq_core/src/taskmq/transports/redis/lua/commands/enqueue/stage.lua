-- Upload one slice of a large batch. Nothing takes effect yet. See slices.py.
--
-- KEYS   the common keys (see store.lua)
-- ARGS   name, number: the batch, and the position of the slice
--        ttl: seconds to keep an uncommitted batch
--        has_keys: check the slice's idempotency keys first
-- ARGV   2: the slice, in MessagePack
-- Reply  nil, or an error like that of enqueue.lua if a key conflicts

local key = 'staged:' .. ARGS.name
if Store.call('HEXISTS', key, 'next') == 1 then return end
if ARGS.has_keys then
  local _, refusal = Intake.accept(cmsgpack.unpack(ARGV[2]).entries)
  if refusal then return cmsgpack.pack(refusal) end
end
Store.call('HSET', key, ARGS.number, ARGV[2])
Store.call('EXPIRE', key, ARGS.ttl)
