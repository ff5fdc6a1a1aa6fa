-- Extend current leases.
--
-- KEYS   the common keys (see store.lua)
-- ARGS   held: pairs of a job id and a token
--        lease: seconds from now
-- Reply  a status for each pair: 0 lost, 1 held, 2 cancellation requested, 3 termination requested

local LOST, HELD, CANCEL_REQUESTED, TERMINATE_REQUESTED = 0, 1, 2, 3
local ids, answers = {}, {}
for index, each in ipairs(ARGS.held) do ids[index] = each[1] end
Jobs.load(ids)
for index, each in ipairs(ARGS.held) do
  local job = Jobs.get(each[1])
  if not job or job.state ~= 'RUNNING' or job.token ~= each[2] then
    answers[index] = LOST
  else
    answers[index] = job.terminate_requested and TERMINATE_REQUESTED
      or job.cancel_requested and CANCEL_REQUESTED or HELD
    Indexes.extend(job, NOW + ARGS.lease)
  end
end
Jobs.save_all()
Store.flush_all()
return answers
