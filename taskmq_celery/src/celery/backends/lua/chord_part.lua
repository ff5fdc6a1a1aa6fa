-- Count a finished chord part, once. After the last part, exactly one caller claims the body.
--
-- KEYS   results (list or sorted set), number of added parts, size, counted parts, saved group,
--        claim on the body
-- ARGV   part id, its result, "1" for a sorted set, its score, TTL of the chord's keys, TTL of the
--        saved group ("" for none), TTL of the claim, the caller's token
-- Reply  {number of results, number of added parts, size, 1 if the caller claimed the body};
--        {-1, 0, 0, 0} if the body was already sent.
local results, added, size, counted, group, claim = unpack(KEYS)
local id, value, ordered, score, chord_ttl, group_ttl, claim_ttl, token = unpack(ARGV)
if redis.call('GET', claim) == 'done' then
  return {-1, 0, 0, 0}
end
if redis.call('SADD', counted, id .. ':' .. score) == 1 then
  if ordered == '1' then
    redis.call('ZADD', results, score, value)
  else
    redis.call('RPUSH', results, value)
  end
end
local ready = redis.call(ordered == '1' and 'ZCARD' or 'LLEN', results)
if chord_ttl ~= '' then
  for _, key in ipairs({results, added, size, counted}) do
    redis.call('EXPIRE', key, chord_ttl)
  end
  if group_ttl ~= '' then
    redis.call('EXPIRE', group, group_ttl)
  end
end
local extra, expected, claimed = redis.call('GET', added), redis.call('GET', size), 0
if expected and ready == tonumber(expected) + tonumber(extra or 0) then
  if redis.call('SET', claim, token, 'EX', claim_ttl, 'NX') then
    claimed = 1
  end
end
return {ready, extra, expected, claimed}
