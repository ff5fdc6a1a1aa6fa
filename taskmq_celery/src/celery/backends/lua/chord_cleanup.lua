-- Delete a chord's parts after its body was sent, if the caller still holds the claim.
--
-- KEYS   claim, results, number of added parts, size, counted parts
-- ARGV   token, seconds to remember that the body was sent ("0": do not remember)
-- Reply  1 if the caller held the claim, otherwise 0
if redis.call('GET', KEYS[1]) ~= ARGV[1] then
  return 0
end
redis.call('DEL', KEYS[2], KEYS[3], KEYS[4], KEYS[5])
if tonumber(ARGV[2] or '0') > 0 then
  redis.call('SET', KEYS[1], 'done', 'EX', ARGV[2])
end
return 1
