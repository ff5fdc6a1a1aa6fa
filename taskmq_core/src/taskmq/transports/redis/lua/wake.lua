-- Add documents to an unfinished job, and end its delay or its next suspension. See
-- taskmq.transport.Checkpoints.wake. Returns 1 if the documents are stored.
--
-- With ARGS.unknown_ttl, an unknown job may be a message that no worker has taken yet. Its documents
-- are then kept for that many seconds, or until its first checkpoint.

local job = Jobs.get(ARGS.id)
if (job and Indexes.is_finished(job)) or not (job or ARGS.unknown_ttl) then return 0 end
for _, document in ipairs(ARGS.documents) do
  Store.call('HSETNX', ARGS.key, document[1], document[2])
end
if not job then
  Store.call('EXPIRE', ARGS.key, ARGS.unknown_ttl)
  return 1
end
if #ARGS.documents > 0 then
  job.documents = ARGS.key
  Store.call('PERSIST', ARGS.key)
end
if job.state == 'RUNNING' then
  job.woken = job.token
elseif job.visible_at > NOW and (ARGS.any_delay or job.settled_as == 'suspend') then
  Transitions.reschedule(job, NOW)
end
Jobs.save(job)
commit()
return 1
