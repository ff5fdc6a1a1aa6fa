-- Pause a workflow.
--
-- KEYS   the common keys (see store.lua)
-- ARGS   workflow, by, reason: its id, who pauses it, and why
-- Reply  1, or 0 if it is already paused or has no stored jobs

local workflow = ARGS.workflow
if Store.call('EXISTS', 'workflow:' .. workflow) == 0 then return 0 end
local pause = cmsgpack.pack({ARGS.by, NOW, ARGS.reason})
local count = call('HSETNX', PREFIX .. 'paused_workflows', workflow, pause)
if count == 1 then Store.call('SREM', 'resuming', workflow) end
return count
