-- Revoke jobs. See taskmq.transport.JobStore.revoke. Returns 1 for each of ARGS.ids, or 0 if the
-- job is finished or unknown; and the names of the staged work that the caller must finish.
--
-- ARGS.is_part: more ids follow, and none of them may be skipped before it is revoked.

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
