-- Settle finished deliveries and reserve new ones. See taskmq.transport.Reserver.exchange.
--
-- KEYS   the common keys (see store.lua)
-- ARGS   settlements: optional; see settle.lua, which also reads etas, budgeted, failure_bytes and
--          failure_ttl
--        reservation: optional; see reservation_of in exchange.py
--        sender: the caller's id (see signals.lua)
--        watch_lock: optional; see watch_lock.lua
--        lists, unrecorded: optional; the inbound lists, and the deliveries that leave no record
--        continued: optional; the ids of those that go on in a later message
--        room: optional; see inbound_room.lua
--        marker, feeding: optional; the worker's marker, and the settled jobs that have dependents.
--          They detect data loss on the server (see recovery.py).
-- ARGV   2: optional; the name of a fast path to try first
-- Reply  {answer, envelopes, inputs}, or only {answer} if nothing is to be reserved.
--        answer: a MessagePack map (see Answer in exchange.py). Plain deliveries appear as bare
--          ids; "lines" has the queue, priority and length of each run of them.
--        envelopes: one for each delivery.
--        inputs: triples of a delivery's position, a dependency, and its result or failure.
--        If the server has lost data or spawned jobs are refused, nothing is settled or reserved,
--          and the answer only says why.

local marker, reservation = ARGS.marker, ARGS.reservation
local answer = {}

-- The answer to send instead if the server has lost data; otherwise nil.
local function detect_data_loss()
  local survived = Marker.loss()
  if survived then return {survived = survived} end
  if not ARGS.feeding then return end
  for _, job in ipairs(Jobs.all(ARGS.feeding)) do
    if Dependencies.is_damaged(job) then return {has_lost_edges = true} end
  end
end

-- Apply the settlements. Returns an error if the jobs that they spawn are refused.
local function settle()
  local outcomes, refusal = Settle.all(ARGS.settlements)
  if refusal then return refusal end
  answer.settled = outcomes
  if is_loaded(Dependencies) then
    answer.readied, answer.staged = Dependencies.readied(), Dependencies.staged
  end
end

-- Promote held jobs into the slots that this call has freed under a limit.
local function refill_gates()
  if is_loaded(Gates) then Gates.refill() end
end

-- Set the quota of each paused queue to 0. Returns the names of all queues.
local function exclude_paused(queues)
  local names = {}
  for index, queue in ipairs(queues) do names[index] = queue.name end
  for index, paused in ipairs(Store.fields('paused', names)) do
    if paused then queues[index].quota = 0 end
  end
  return names
end

local function earliest_deadline(queue_names, deadline_of)
  local earliest
  for _, name in ipairs(queue_names) do
    local deadline = deadline_of(name)
    if deadline and (not earliest or deadline < earliest) then earliest = deadline end
  end
  return earliest
end

-- Lease ready jobs, and find the next deadline. Returns the jobs, and whether work is left.
local function lease_stored_jobs(queue_names, timed_names)
  if ARGS.lists and reservation.limit == 0 then  -- Inbound.take left no room for stored jobs
    answer.due = earliest_deadline(queue_names, Signals.watch)
    return {}, false
  end
  Signals.watch_all(queue_names, timed_names)
  local jobs, lines, has_more_work = Reserve.run(reservation, answer.dropped, queue_names)
  answer.lines = lines
  answer.waiting = Reserve.top()
  answer.due = earliest_deadline(Signals.with_keys(queue_names, {'delayed:', 'leased:'}), Signals.watched_due)
  return jobs, has_more_work
end

-- Sweep the queues, then lease inbound messages and stored jobs. Returns the stored jobs, the jobs
-- of the messages, and the envelopes of the messages.
local function reserve()
  refill_gates()
  local queue_names = exclude_paused(reservation.queues)
  answer.dropped = {}
  local timed_names = Signals.with_keys(queue_names, {'delayed:', 'leased:', 'expiring:'})
  local has_more_to_sweep = Sweep.is_due(timed_names) and Sweep.run(timed_names, answer.dropped)
  refill_gates()
  local messages, message_envelopes = {}, {}
  if ARGS.lists and reservation.jobs then
    Inbound.release_named(reservation.jobs)
  elseif ARGS.lists then
    messages, message_envelopes = Inbound.take(reservation)
    answer.is_throttled = Inbound.is_throttled
  end
  local jobs, has_more_work = lease_stored_jobs(queue_names, timed_names)
  if ARGS.lists then answer.waiting = Inbound.waiting or answer.waiting end
  if has_more_work or has_more_to_sweep or ARGS.lists and Inbound.is_unfinished(reservation) then
    answer.due = NOW  -- the worker calls again at once
  end
  if is_loaded(Dependencies) then answer.staged = Dependencies.staged end
  answer.has_uncopied = reservation.has_uncopied or nil
  answer.lease_until = NOW + reservation.lease
  return jobs, messages, message_envelopes
end

-- See DeliveryFields in exchange.py.
local function delivery_fields(job)
  return {
    job.id, job.queue, job.priority, job.token, job.attempt, job.deliveries, job.reclaims,
    job.yields, job.joins or false, job.parked_at,
  }
end

-- Report a job that has dependents.
local function add_job_details(job)
  if job.child and marker then
    answer.feeding = answer.feeding or {}
    table.insert(answer.feeding, {job.id, job.child, job.has_more or false})
  end
end

-- Add the deliveries to the answer, stored jobs first. Returns their envelopes and inputs.
local function add_deliveries(jobs, messages, message_envelopes)
  local deliveries, ids, inputs = {}, {}, {}
  for index, job in ipairs(jobs) do
    if type(job) == 'string' then  -- the id of a plain job
      ids[index], deliveries[index] = job, job
    else
      ids[index], deliveries[index] = job.id, delivery_fields(job)
      add_job_details(job)
      if job.joins then Dependencies.collect_inputs(job, index, inputs) end
    end
  end
  local envelopes = Store.fields('envelopes', ids)
  for index, job in ipairs(messages) do
    deliveries[#ids + index], envelopes[#ids + index] = delivery_fields(job), message_envelopes[index]
  end
  answer.deliveries = deliveries
  return envelopes, inputs
end

local data_loss = marker and detect_data_loss()
if data_loss then return {cmsgpack.pack(data_loss)} end

-- At maxmemory, the server refuses commands that allocate unless the script has already written.
-- This write allocates nothing, so workers can still drain a full server.
call('DEL', KEYS[2])

Store.may_defer = true
if ARGS.unrecorded then Inbound.keep_no_record(ARGS.unrecorded) end
local refusal = ARGS.settlements and settle()
if refusal then
  Store.flush_all()  -- due jobs that were made ready
  return {cmsgpack.pack(refusal)}
end
if is_loaded(Inbound) and Inbound.returned_ids[1] then answer.returned = Inbound.returned_ids end

if marker then
  -- Release the deliveries of earlier exchanges whose reply the worker never received.
  if marker.unanswered then Settle.all(Marker.releases()) end
  answer.now = NOW
end

-- Reserve nothing for a worker that has stopped waiting for this reply.
local is_abandoned = marker and reservation and Marker.is_abandoned()
if is_abandoned then answer.due = NOW end
if not reservation or is_abandoned then
  if marker then Marker.write() end
  commit()
  return {cmsgpack.pack(answer)}
end

local envelopes, inputs = add_deliveries(reserve())
local has_deliveries = #answer.deliveries > 0
if marker and has_deliveries then Marker.record_deliveries(answer.deliveries) end
if marker and (ARGS.settlements or has_deliveries or marker.unanswered) then Marker.write() end
commit()
if ARGS.watch_lock then release_watch_lock(ARGS.watch_lock, #answer.deliveries) end
return {cmsgpack.pack(answer), envelopes, inputs}
