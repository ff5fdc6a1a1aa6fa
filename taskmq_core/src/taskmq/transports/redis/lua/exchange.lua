-- Settle finished deliveries and reserve new ones. See taskmq.transport.Reserver.exchange.
--
-- Returns three values:
-- * A MessagePack map. Plain deliveries appear as bare ids; "lines" has the queue, priority and
--   length of each run of them.
-- * The envelopes of the deliveries.
-- * Their inputs, as triples: the delivery's position, the dependency, and its result or failure.
--
-- If jobs spawned by a settlement are refused, it returns only an error, like enqueue.lua. With
-- ARGS.marker, it also changes nothing if the server has lost data (see recovery.py).

local function respect_pauses(queues)
  local names = {}
  for index, queue in ipairs(queues) do names[index] = queue.name end
  for index, paused in ipairs(Store.fields('paused', names)) do
    if paused then queues[index].quota = 0 end
  end
  return names
end

local function delivery(job)
  return {
    job.id, job.queue, job.priority, job.token, job.attempt, job.deliveries, job.reclaims,
    job.yields, job.joins or false, job.parked_at,
  }
end

local function earliest(names, due_of)
  local due
  for _, name in ipairs(names) do
    local own = due_of(name)
    if own and (not due or own < due) then due = own end
  end
  return due
end

local function has_lost_edges(ids)
  for _, job in ipairs(Jobs.all(ids)) do
    if Dependencies.is_damaged(job) then return true end
  end
end

if ARGS.marker then
  local survived = Marker.loss()
  if survived then return {cmsgpack.pack({survived = survived})} end
  if ARGS.feeding and has_lost_edges(ARGS.feeding) then return {cmsgpack.pack({has_lost_edges = true})} end
end

-- At maxmemory, the server refuses commands that allocate unless the script has already written.
-- This write allocates nothing, so workers can still drain a full server.
call('DEL', KEYS[2])

Store.may_defer = true
local answer, refused = {}, nil
if ARGS.unrecorded then Inbound.keep_no_record(ARGS.unrecorded) end
if ARGS.settlements then
  answer.settled, refused = Settle.all(ARGS.settlements)
  if refused then
    Store.flush_all()  -- due jobs that were made ready
    return {cmsgpack.pack(refused)}
  end
  if is_loaded(Dependencies) then
    answer.readied, answer.staged = Dependencies.readied(), Dependencies.staged
  end
end
if is_loaded(Inbound) and Inbound.returned_ids[1] then answer.returned = Inbound.returned_ids end
local marker, wanted = ARGS.marker, ARGS.reservation
if marker and marker.unanswered then Settle.all(Marker.releases()) end
if marker then answer.now = NOW end
local is_abandoned = marker and wanted and Marker.is_abandoned()
if is_abandoned then answer.due = NOW end
if not wanted or is_abandoned then
  if marker then Marker.write() end
  commit()
  return {cmsgpack.pack(answer)}
end

if is_loaded(Gates) then Gates.refill() end
local names = respect_pauses(wanted.queues)
answer.dropped = {}
local sweep_is_unfinished = Sweep.is_due(names) and Sweep.run(names, answer.dropped)
if is_loaded(Gates) then Gates.refill() end
local messages, wrapped = {}, {}
if ARGS.lists then messages, wrapped = Inbound.take(wanted) end
local leased, is_unfinished = {}, false
if ARGS.lists and wanted.limit == 0 then  -- no stored job has its turn
  answer.due = earliest(names, Signals.watch)
else
  leased, answer.lines, is_unfinished = Reserve.run(wanted, answer.dropped)
  answer.waiting = Reserve.top()
  answer.due = earliest(names, Signals.watched_due)
end
if is_unfinished or sweep_is_unfinished or ARGS.lists and Inbound.is_unfinished(wanted) then answer.due = NOW end
if is_loaded(Dependencies) then answer.staged = Dependencies.staged end
answer.has_uncopied = wanted.has_uncopied or nil
answer.lease_until = NOW + wanted.lease
answer.deliveries = {}
local ids, inputs = {}, {}
for index, job in ipairs(leased) do
  if type(job) == 'string' then
    ids[index], answer.deliveries[index] = job, job
  else
    ids[index], answer.deliveries[index] = job.id, delivery(job)
    if job.priority < 0 and Indexes.is_timed(job) then
      answer.raised = answer.raised or {}
      table.insert(answer.raised, job.id)
    end
    if job.joins then Dependencies.collect_inputs(job, index, inputs) end
    if job.child and marker then
      answer.feeding = answer.feeding or {}
      table.insert(answer.feeding, {job.id, job.child, job.has_more or false})
    end
  end
end
local envelopes = Store.fields('envelopes', ids)
for index, job in ipairs(messages) do
  answer.deliveries[#ids + index], envelopes[#ids + index] = delivery(job), wrapped[index]
end
if marker and #answer.deliveries > 0 then Marker.record_deliveries(answer.deliveries) end
if marker and (ARGS.settlements or #answer.deliveries > 0 or marker.unanswered) then Marker.write() end
commit()
if ARGS.watch_lock and #answer.deliveries > 0 then release_watch_lock(ARGS.watch_lock) end
return {cmsgpack.pack(answer), envelopes, inputs}
