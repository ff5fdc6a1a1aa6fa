-- Count the ready jobs ahead of one. See taskmq.transport.QueuePositions.
--
-- KEYS   the common keys (see store.lua)
-- ARGS   id: the job
--        limit: the most due jobs to make ready first
--        lines: whether to count each priority too
-- Reply  {the count, or nil if the job is not ready; how many jobs were made ready}. With "lines",
--        also the job's queue, the time, and each priority with its number of ready jobs, highest first

local job = Jobs.get(ARGS.id)
if not job or not Indexes.is_ready(job) then return {false, 0} end
local promoted = Indexes.promote(job.queue, ARGS.limit)
local key = 'ready:' .. job.queue
local ahead = Store.call('ZRANK', key, Indexes.member(job)) or Store.call('ZCARD', key)
Store.flush_all()
if not ARGS.lines then return {ahead, promoted} end
local sizes = {}
for priority = 9, -9, -1 do sizes[#sizes + 1] = {priority, Store.call('ZCOUNT', key, 0 - priority, 0 - priority)} end
return {ahead, promoted, job.queue, string.format('%.17g', NOW), sizes}
