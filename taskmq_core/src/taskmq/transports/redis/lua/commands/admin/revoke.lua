-- Revoke jobs. See taskmq.transport.JobStore.revoke.
--
-- KEYS   the common keys (see store.lua)
-- ARGS   ids: the jobs
--        by, terminate: who revokes them, and whether to terminate those that are running
--        is_part: more ids follow, and none of them may be skipped before it is revoked
-- Reply  {1 for each id, or 0 if the job is finished or unknown; the names of the staged work that
--        the caller must finish}

Store.may_defer = true
local answers, wanted, seen = {}, {}, {}
Jobs.load(ARGS.ids)
for index, id in ipairs(ARGS.ids) do
  local job = Jobs.get(id)
  answers[index] = job and not Indexes.is_finished(job) and 1 or 0
end
for index, id in ipairs(ARGS.ids) do
  if answers[index] == 1 and not seen[id] then
    seen[id] = true
    wanted[#wanted + 1] = Jobs.get(id)
  end
end
Endings.revoke_all(wanted, ARGS.by, ARGS.terminate)
commit()
return {answers, Dependencies.staged}
