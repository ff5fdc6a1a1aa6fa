-- Read the worker registry. Workers call this every few seconds, so it also publishes a keepalive
-- to the caller's listening connection.
--
-- KEYS   the common keys (see store.lua)
-- ARGS   sender: the caller's id, which names its keepalive channel
-- Reply  all entries (see register.lua)

call('PUBLISH', PREFIX .. 'pulse:' .. ARGS.sender, '')
return call('HVALS', PREFIX .. 'workers')
