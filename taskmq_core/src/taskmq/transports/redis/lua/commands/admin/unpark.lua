-- Make parked jobs visible now.
--
-- KEYS   the common keys (see store.lua)
-- ARGS   tasks: the names of their tasks
-- Reply  the number of jobs

local tasks, count = {}, 0
for _, task in ipairs(ARGS.tasks) do tasks[task] = true end
for _, job in ipairs(Jobs.all(Store.call('ZRANGE', 'forsaken', 0, -1))) do
  if tasks[job.task] and job.visible_at > NOW then
    Transitions.reschedule(job, NOW)
    count = count + 1
  end
end
commit()
return count
