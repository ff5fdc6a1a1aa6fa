-- Resume a queue. Returns 0 if it is not paused.

local count = call('HDEL', PREFIX .. 'paused', ARGS.queue)
if count == 1 then call('PUBLISH', PREFIX .. 'queue:' .. ARGS.queue, '') end
return count
