-- Read the messages of jobs that find_messages.lua has listed. See requeue.py.
--
-- KEYS   the common keys (see store.lua)
-- ARGS   jobs: pairs of an id and a token
--        max_bytes: stop after this many bytes of messages
-- Reply  {number of jobs examined, the messages of those that have not been delivered since}

local ids, messages, examined, bytes = {}, {}, 0, 0
for index, each in ipairs(ARGS.jobs) do ids[index] = each[1] end
Jobs.load(ids)
for index, each in ipairs(ARGS.jobs) do
  if bytes >= ARGS.max_bytes then break end
  local job = Jobs.get(each[1])
  local message = job and job.token == each[2] and Inbound.message_of(job)
  if message then
    local visible_at = string.format('%.6f', job.visible_at)
    messages[#messages + 1] = {job.id, job.token, job.priority, message, job.attempt, visible_at}
    bytes = bytes + #message
  end
  examined = index
end
return {examined, messages}
