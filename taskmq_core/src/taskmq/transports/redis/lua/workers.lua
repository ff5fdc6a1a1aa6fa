-- Return all workers' registry entries. Workers call this every few seconds, so it also publishes a
-- keepalive to the caller's listening connection.

call('PUBLISH', PREFIX .. 'pulse:' .. ARGS.sender, '')
return call('HVALS', PREFIX .. 'workers')
