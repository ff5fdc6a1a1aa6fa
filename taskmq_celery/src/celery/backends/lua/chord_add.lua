-- Make a chord wait for one more part. Adding the same part again changes nothing.
--
-- KEYS   number of added parts, counted parts, claim on the body
-- ARGV   id of the new part
-- Reply  nil
if redis.call('GET', KEYS[3]) ~= 'done' and redis.call('SADD', KEYS[2], '+' .. ARGV[1]) == 1 then
  redis.call('INCR', KEYS[1])
end
