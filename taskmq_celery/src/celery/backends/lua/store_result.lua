-- Store and publish a result.
-- KEYS   result
-- ARGV   value, TTL in seconds (0: none)
-- Reply  subscriber count
if ARGV[2] == '0' then
  redis.call('SET', KEYS[1], ARGV[1])
else
  redis.call('SET', KEYS[1], ARGV[1], 'EX', ARGV[2])
end
return redis.call('PUBLISH', KEYS[1], ARGV[1])
