-- Change when a job is due. See taskmq.transport.Rescheduling, and taskmq.transport.rescheduling for the
-- rules.
--
-- KEYS   the common keys (see store.lua)
-- ARGS   id, eta: the job and its new time
--        old, new: its envelope as the client read it, and with the new eta. "new" is not stored if a
--          debounced call or a retry has replaced "old" since then
--        on_hold: the due time of a job that is being moved from another store
-- Reply  1; 0 if the job cannot be moved; -1 if it belongs to one of Celery's lists

local job, due_at = Jobs.get(ARGS.id), math.max(NOW, ARGS.eta)
if not job or not Indexes.is_unstarted(job) then return 0 end
if job.list or job.held and job.behind then return -1 end
local has_suspended = job.state == 'QUEUED' and job.deliveries >= job.attempt + job.reclaims
local would_expire = job.expires_at and job.expires_at <= due_at
if has_suspended or would_expire or job.delegated_to or job.visible_at == ARGS.on_hold then return 0 end

if job.state == 'WAITING' then
  job.visible_at = due_at
elseif math.max(job.visible_at, due_at) <= NOW then
  return 1
else
  if job.parked_at then
    Indexes.remove(job)
    Indexes.unpark(job)
    Indexes.add(job)
  end
  Transitions.postpone(job, due_at)
end
job.eta = due_at
Jobs.save(job)
if Store.call('HGET', 'envelopes', job.id) == ARGS.old then
  Store.write('HSET', 'envelopes', job.id, ARGS.new)
end
commit()
return 1
