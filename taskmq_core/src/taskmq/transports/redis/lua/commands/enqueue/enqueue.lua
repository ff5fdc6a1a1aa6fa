-- Store jobs, all or none, in order. See taskmq.transport.Producer.enqueue.
--
-- KEYS   the common keys (see store.lua), then the receipt (see receipts.py)
-- ARGS   entries: the jobs (see intake.lua)
--        lists: optional (see inbound.py)
-- Reply  '' if all jobs were new. Otherwise a MessagePack map with an "error", or with "others":
--        the position and stored id of each duplicate.

local count = #ARGS.entries
-- This is the first write, so a server at maxmemory aborts the script here.
local seq = call('HINCRBY', PREFIX .. 'meta', 'seq', count) - count
if seq == 0 then call('HSET', PREFIX .. 'meta', 'version', 1) end
local batch, refusal = Intake.accept(ARGS.entries)
if batch then refusal = Capacity.make_room(batch.entries) end
if refusal then
  Store.flush_all()  -- due jobs that were made ready
  return cmsgpack.pack(refusal)
end
Intake.store(batch.entries, seq)
commit()
return #batch.others > 0 and cmsgpack.pack({others = batch.others}) or ''
