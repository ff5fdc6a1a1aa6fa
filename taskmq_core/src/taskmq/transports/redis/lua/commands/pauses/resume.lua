-- Resume a queue.
--
-- KEYS   the common keys (see store.lua)
-- ARGS   queue: its name
-- Reply  1, or 0 if it is not paused

local count = call('HDEL', PREFIX .. 'paused', ARGS.queue)
if count == 1 then call('PUBLISH', PREFIX .. 'queue:' .. ARGS.queue, '') end
return count
