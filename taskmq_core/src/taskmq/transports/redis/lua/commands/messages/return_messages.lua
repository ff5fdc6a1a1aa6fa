-- Replace queued jobs by their messages. See requeue.py. A job that has been delivered or changed
-- since it was read stays.
--
-- KEYS   the common keys (see store.lua)
-- ARGS   messages: each has the id, the token that was read, and the message to push or false
--        placeholders: each has a queue, a priority, and the number of placeholders that its list
--          must have
-- Reply  "replaced", "stays" or "gone" for each job. Another caller may have returned it first.

local ids, outcomes = {}, {}
for index, each in ipairs(ARGS.messages) do ids[index] = each[1] end
Jobs.load(ids)
for index, each in ipairs(ARGS.messages) do
  local job = Jobs.get(each[1])
  local is_unchanged = job and job.token == each[2] and Indexes.is_unstarted(job)
  local may_replace = is_unchanged and each[3] and Inbound.is_only_a_message(job)
  local is_replaced = may_replace and Inbound.replace_by_message(job, each[3])
  outcomes[index] = is_replaced and 'replaced' or job and 'stays' or 'gone'
end
for _, each in ipairs(ARGS.placeholders) do
  Inbound.ensure_placeholders({queue = each[1], priority = each[2]}, each[3])
end
commit()
return outcomes
