-- Write the documents of a current delivery. See taskmq.transport.Checkpoints.checkpoint.
--
-- KEYS   the common keys (see store.lua)
-- ARGS   id, token: the delivery
--        key: the hash of the job's documents
--        changes: pairs of a name and a stored document (false: delete)
-- Reply  a lease status, as in extend.lua

local job = Jobs.get(ARGS.id)
if not job or job.state ~= 'RUNNING' or job.token ~= ARGS.token then return 0 end
if not job.documents or job.reclaims > 0 or job.expires_at then
  job.documents, job.reclaims, job.expires_at = ARGS.key, nil, nil
  Jobs.save(job)
end
for _, change in ipairs(ARGS.changes) do
  if change[2] then
    Store.write('HSET', ARGS.key, change[1], change[2])
  else
    Store.write('HDEL', ARGS.key, change[1])
  end
end
commit()
return job.terminate_requested and 3 or job.cancel_requested and 2 or 1
