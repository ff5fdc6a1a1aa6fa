-- Resume a workflow, and release up to ARGS.limit held jobs. Call it until none is left; if the
-- caller stops, "maintain" continues. Returns whether it was paused, and how many jobs are left.

local workflow = ARGS.workflow
local count = Store.call('HDEL', 'paused_workflows', workflow)
if count == 1 then Store.call('SADD', 'resuming', workflow) end
if Store.call('SISMEMBER', 'resuming', workflow) == 0 then return {count, 0} end
local left = Gates.release_held(Gates.of_workflow(workflow), ARGS.limit)
if left == 0 then Store.call('SREM', 'resuming', workflow) end
commit()
return {count, left}
