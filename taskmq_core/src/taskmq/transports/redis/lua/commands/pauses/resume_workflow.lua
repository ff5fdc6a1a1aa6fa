-- Resume a workflow, and release its held jobs. Call it until none is left; if the caller stops,
-- maintain.lua continues.
--
-- KEYS   the common keys (see store.lua)
-- ARGS   workflow, limit: its id, and the most jobs to release
-- Reply  {1 if it was paused or else 0, the number of jobs left}

local workflow = ARGS.workflow
local count = Store.call('HDEL', 'paused_workflows', workflow)
if count == 1 then Store.call('SADD', 'resuming', workflow) end
if Store.call('SISMEMBER', 'resuming', workflow) == 0 then return {count, 0} end
local left = Gates.release_held(Gates.of_workflow(workflow), ARGS.limit)
if left == 0 then Store.call('SREM', 'resuming', workflow) end
commit()
return {count, left}
