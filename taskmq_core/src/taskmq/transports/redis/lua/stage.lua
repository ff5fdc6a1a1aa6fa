-- Upload one slice of a large batch, ARGV[2]. Nothing takes effect yet. See slices.py.
--
-- With ARGS.has_keys, returns an error like enqueue.lua if one of its keys conflicts.

local key = 'staged:' .. ARGS.name
if Store.call('HEXISTS', key, 'next') == 1 then return end
if ARGS.has_keys then
  local _, refusal = Intake.accept(cmsgpack.unpack(ARGV[2]).entries)
  if refusal then return cmsgpack.pack(refusal) end
end
Store.call('HSET', key, ARGS.number, ARGV[2])
Store.call('EXPIRE', key, ARGS.ttl)
