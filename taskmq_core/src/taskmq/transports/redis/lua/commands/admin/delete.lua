-- Delete finished jobs.
--
-- KEYS   the common keys (see store.lua)
-- ARGS   ids: the jobs
--        dead: true to delete only dead letters, false to delete only other finished jobs
-- Reply  the number deleted

local count = 0
Jobs.load(ARGS.ids)
for _, id in ipairs(ARGS.ids) do
  local job = Jobs.get(id)
  if job and Indexes.is_finished(job) and (job.state == 'FAILED') == ARGS.dead then
    Endings.discard(job)
    count = count + 1
  end
end
commit()
return count
