-- Add documents to an unfinished job, and end its delay or its next suspension. See
-- taskmq.transport.Checkpoints.wake.
--
-- KEYS   the common keys (see store.lua)
-- ARGS   id, key: the job, and the hash of its documents
--        documents: pairs of a name and a stored document; an existing one is not replaced
--        any_delay: end any delay, not only a suspension
-- Reply  1, or 0 if the job is finished or unknown

local job = Jobs.get(ARGS.id)
if not job or Indexes.is_finished(job) then return 0 end
for _, document in ipairs(ARGS.documents) do
  Store.call('HSETNX', ARGS.key, document[1], document[2])
end
if #ARGS.documents > 0 then job.documents = ARGS.key end
if job.state == 'RUNNING' then
  job.woken = job.token
elseif job.visible_at > NOW and (ARGS.any_delay or job.settled_as == 'suspend') then
  Transitions.reschedule(job, NOW)
end
Jobs.save(job)
commit()
return 1
