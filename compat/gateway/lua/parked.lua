-- Lists, redrives or drops a group's dead letters, in the order in which they were parked.
-- ARGV: operation (list, redrive, drop), max, rank to begin at, dry run (1), part of the reason, since, until (ms, 0: no bound),
--       deployment, then the selected IDs (none: all), each prefixed by its kind (p or d)
-- Result: {count, rank to continue at or 0, rows}; a row is {id, deliveries, last delivery time,
-- time of parking, fields, last error, reason}. The scan is bounded, so it may
-- stop with fewer than max.
local operation, max, rank = ARGV[1], tonumber(ARGV[2]), tonumber(ARGV[3])
local dry, part, since, till, deployment = ARGV[4] == '1', ARGV[5], tonumber(ARGV[6]), tonumber(ARGV[7]), ARGV[8]
-- Park messages that have expired or whose last lease has, even if no receive has run since.
local function review(id)
  local h = load(id)
  if h then retire(id, h) end
end
if (park or deliveries > 0) and rank == 0 then
  for _, set in ipairs({ leases, nexts }) do
    for _, id in ipairs(redis.call('ZRANGE', set, 0, 999)) do review(id) end
  end
  for _, member in ipairs(redis.call('ZRANGE', late, 0, 999)) do review(unpadded(string.match(member, '\1(.*)$'))) end
end
local count, rows, looked, size = 0, {}, 0, 0

-- work applies the operation to a dead letter if it matches, and reports whether it is still
-- parked.
local function work(id, at)
  looked = looked + 1
  local h = load(id)
  if h then retire(id, h) end
  if not h or h.ahead == 2 then
    redis.call('ZREM', parked, id)
    return false
  end
  local failure, reason = redis.call('HGET', why, id) or '', 'released'
  if failure == leaseExpired then
    failure, reason = '', 'lease_expired'
  elseif h.expires == at + expiredRetention then
    reason = 'expired'
  end
  -- Up to 0.4.0, the error of a message that reached the limit without one was "max_deliveries".
  local matches = string.find(failure, part, 1, true) or part == 'max_deliveries' and failure == '' and reason ~= 'expired'
  if not (matches and (since == 0 or at >= since) and (till == 0 or at < till) and (deployment == '' or h.deployment == deployment)) then
    return true -- no match: skip reading the entry, which may be large
  end
  local entry = redis.call('XRANGE', stream, id, id)[1]
  if not entry then
    vanished(id, h)
    return false
  end
  for _, text in ipairs(entry[2]) do size = size + #text end
  count = count + 1
  if operation == 'list' then
    rows[#rows + 1] = { id, number(h.count), number(h.granted), number(at), dated(entry[2], h), failure, reason }
    return true
  elseif dry then
    return true
  end
  if operation == 'redrive' then
    redis.call('ZREM', parked, id)
    if failure == '' then redis.call('HDEL', why, id) end
    h.base = h.count
    save(id, h)
    redis.call('ZADD', nexts, now, id)
  else
    lose(id, h, 'dropped')
  end
  return false
end

if ARGV[9] then
  for i = 9, #ARGV do
    local id = string.sub(ARGV[i], 2)
    if string.sub(ARGV[i], 1, 1) == 'd' then id = redis.call('HGET', placed, id) end
    local at = id and redis.call('ZSCORE', parked, id)
    if at then work(id, tonumber(at)) end
  end
  return { count, 0, rows }
end
while count < max and looked < 1000 and size < 2 ^ 20 do
  local first = redis.call('ZRANGE', parked, rank, rank, 'WITHSCORES')
  if not first[1] then return { count, 0, rows } end
  if work(first[1], tonumber(first[2])) then rank = rank + 1 end
end
-- The cursor is the rank plus one, because 0 means the end.
return { count, redis.call('ZRANGE', parked, rank, rank)[1] and rank + 1 or 0, rows }
