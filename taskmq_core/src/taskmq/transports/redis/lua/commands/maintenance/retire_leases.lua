-- Delete named leases that have ended.
--
-- KEYS   the common keys (see store.lua)
-- ARGS   limit: the most leases to delete
-- Reply  1 if more may be left, otherwise 0

local has_more = Leases.retire(ARGS.limit)
commit()
return has_more and 1 or 0
