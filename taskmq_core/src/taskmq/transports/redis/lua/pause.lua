-- Pause a queue. Returns 0 if it is already paused.

local pause = cmsgpack.pack({ARGS.by, NOW, ARGS.reason})
return call('HSETNX', PREFIX .. 'paused', ARGS.queue, pause)
