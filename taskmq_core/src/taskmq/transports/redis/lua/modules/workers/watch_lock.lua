-- Release the watch lock of a worker that has reserved a job. See WatchLock.release.
-- "lock" has the lock's key, the list of tokens, the owner, and the list's TTL.

local function release_watch_lock(lock)
  if redis.pcall('GET', lock[1]) ~= lock[3] then return end
  redis.pcall('DEL', lock[1])
  redis.pcall('LPUSH', lock[2], '')
  redis.pcall('EXPIRE', lock[2], lock[4])
end
