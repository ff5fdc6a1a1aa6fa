-- Delete a worker's registry entry.

call('HDEL', PREFIX .. 'workers', ARGS.id)
call('ZREM', PREFIX .. 'heartbeats', ARGS.id)
return 1
