-- Delete the jobs ARGS.ids, which another server has now. Their dependents are not told, and a job
-- that has started meanwhile stays.

for _, job in ipairs(Jobs.all(ARGS.ids)) do
  if job.state ~= 'RUNNING' then
    if job.limits and Indexes.is_unstarted(job) and job.state ~= 'WAITING' then Gates.departed(job) end
    Endings.remove(job)
    Jobs.free_key(job)
  end
end
commit()
return 1
