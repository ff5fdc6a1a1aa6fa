-- Requeue dead letters. See taskmq.transport.DeadLetters.replay.
--
-- KEYS   the common keys (see store.lua)
-- ARGS   jobs: each has an id, and optionally the fields and bytes of a replacement envelope
-- Reply  1 for each job, or 0 if it is not a dead letter

local answers = {}
for index, each in ipairs(ARGS.jobs) do
  local job = Jobs.get(each[1])
  if job and job.state == 'FAILED' then
    if job.fail_fast then Dependencies.cancel_fail_fast(job) end
    if each[2] then Transitions.replace(job, each[2], each[3]) end
    Endings.add_history(job, 'replay')
    job.attempt, job.deliveries, job.reclaims, job.yields = 1, 0, 0, 0
    job.started_at, job.finished_at, job.worker, job.dead_reason = nil, nil, nil, nil
    job.cancel_requested, job.terminate_requested = nil, nil
    job.revoked_by, job.revoked_at = nil, nil
    job.visible_at = NOW
    Endings.clear_failure(job)
    Transitions.move(job, 'replay')
    Dependencies.restore(job)
    answers[index] = 1
  else
    answers[index] = 0
  end
end
commit()
return answers
