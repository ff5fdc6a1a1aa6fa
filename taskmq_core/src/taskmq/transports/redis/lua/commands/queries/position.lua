-- Count the ready jobs ahead of one. See taskmq.transport.QueuePositions.
--
-- KEYS   the common keys (see store.lua)
-- ARGS   id: the job
--        limit: the most due jobs to make ready first
-- Reply  {the count, or nil if the job is not ready; how many jobs were made ready}

local job = Jobs.get(ARGS.id)
if not job or not Indexes.is_ready(job) then return {false, 0} end
local promoted = Indexes.promote(job.queue, ARGS.limit)
local key = 'ready:' .. job.queue
local ahead = Store.call('ZRANK', key, Indexes.member(job)) or Store.call('ZCARD', key)
Store.flush_all()
return {ahead, promoted}
