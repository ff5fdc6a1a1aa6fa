-- Upload one slice of a large batch, ARGV[2]. Nothing takes effect yet. See slices.py.

local key = 'staged:' .. ARGS.name
if Store.call('HEXISTS', key, 'next') == 0 then
  Store.call('HSET', key, ARGS.number, ARGV[2])
  Store.call('EXPIRE', key, ARGS.ttl)
end
