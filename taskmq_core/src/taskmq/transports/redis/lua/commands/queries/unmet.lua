-- List the dependencies whose success has not reached some jobs. See taskmq.transport.revival.
--
-- KEYS   the common keys (see store.lua)
-- ARGS   ids: the jobs
-- Reply  a MessagePack list with the ids for each job

local answers = {}
Jobs.load(ARGS.ids)
for index, id in ipairs(ARGS.ids) do
  local job = Jobs.get(id)
  answers[index] = job and Dependencies.unmet(job) or {}
end
return cmsgpack.pack(answers)
