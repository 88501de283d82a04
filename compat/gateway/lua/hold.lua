-- Imports another server's HTTP leases into a group, as messages that are deliverable at once.
-- ARGV: consumer, then for each entry: id, deliveries, -1 for one that is settled
local consumer = ARGV[1]
local at = position()
redis.call('HDEL', placed, 'tally:' .. group)
for i = 2, #ARGV, 2 do
  local id, count = ARGV[i], tonumber(ARGV[i + 1])
  forget(id)
  unpark(id)
  local entry = count >= 0 and redis.call('XRANGE', stream, id, id)[1]
  if entry then
    local pairs = entry[2]
    local own = field(pairs, 'tercet-deployment') or ''
    redis.call('ZREM', aside, apart(own, id))
    removeLate(id, own)
    redis.call('XCLAIM', stream, group, consumer, 0, id, 'RETRYCOUNT', number(count), 'FORCE', 'JUSTID')
    if named(id) then
      save(id, {
        count = count, granted = now, expires = expiry(pairs), ahead = before(at, id) and 1 or 0, base = 0,
        deployment = own,
      })
      redis.call('ZADD', nexts, now, id)
    end
  end
end
return #ARGV
