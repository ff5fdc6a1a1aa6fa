-- Delete up to ARGS.limit ended leases. Returns 1 if more may be left.

local has_more = Leases.retire(ARGS.limit)
commit()
return has_more and 1 or 0
