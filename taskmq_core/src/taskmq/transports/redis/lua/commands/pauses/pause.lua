-- Pause a queue.
--
-- KEYS   the common keys (see store.lua)
-- ARGS   queue, by, reason: the queue, who pauses it, and why
-- Reply  1, or 0 if it is already paused

local pause = cmsgpack.pack({ARGS.by, NOW, ARGS.reason})
return call('HSETNX', PREFIX .. 'paused', ARGS.queue, pause)
