-- Make jobs that did not succeed wait again. See taskmq.transport.revival.
--
-- KEYS   the common keys (see store.lua)
-- ARGS   jobs: each has an id, and optionally the fields and bytes of a replacement envelope
-- Reply  {1 for each job, or 0 if it cannot be revived; the names of the staged work that the
--        caller must finish}

Store.may_defer = true
local answers = {}
for index, each in ipairs(ARGS.jobs) do
  local job = Jobs.get(each[1])
  answers[index] = job and Transitions.allows(job, 'revive') and 1 or 0
  if answers[index] == 1 then
    if job.state == 'FAILED' then Endings.add_history(job, 'replay') end
    Endings.reopen(job, each[2], each[3])
    Dependencies.revive(job)
  end
end
commit()
return {answers, Dependencies.staged}
