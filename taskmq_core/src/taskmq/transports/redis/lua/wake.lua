-- Add documents to an unfinished job, and end its delay or its next suspension. See
-- taskmq.transport.Checkpoints.wake. Returns 1 if the documents are stored.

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
