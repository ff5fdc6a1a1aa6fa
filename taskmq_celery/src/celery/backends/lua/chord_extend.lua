-- Extend the claim on a chord's body, or take it again if it expired and is free.
--
-- KEYS   claim, size
-- ARGV   token, seconds
-- Reply  1 if the caller holds the claim, otherwise 0
local holder = redis.call('GET', KEYS[1])
if holder == ARGV[1] then
  return redis.call('EXPIRE', KEYS[1], ARGV[2])
end
if not holder and redis.call('EXISTS', KEYS[2]) == 1 then
  return redis.call('SET', KEYS[1], ARGV[1], 'EX', ARGV[2], 'NX') and 1 or 0
end
return 0
