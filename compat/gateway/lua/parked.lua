-- Lists, redrives or drops a group's dead letters, in the order in which they were parked.
-- ARGV: group, operation (list, redrive, drop), max, rank to begin at, dry run (1), part of the reason, since, until (ms, 0: no bound),
--       deployment, max deliveries (0: no limit), park (1: keep as dead letters), then the selected IDs (none: all), each prefixed by its kind (p or d)
-- Result: {count, rank to continue at or 0, rows}; a row is {id, deliveries, last delivery time,
-- time of parking, fields, reason, 1 if its expiry parked it}. The scan is bounded, so it may
-- stop with fewer than max.
local group, operation, max, rank = ARGV[1], ARGV[2], tonumber(ARGV[3]), tonumber(ARGV[4])
local dry, part, since, till, deployment = ARGV[5] == '1', ARGV[6], tonumber(ARGV[7]), tonumber(ARGV[8]), ARGV[9]
deliveries, park = tonumber(ARGV[10]), ARGV[11] == '1'
-- Park messages that have expired or whose last lease has, even if no receive has run since.
local function review(id)
  local h = load(id)
  if h and not parkExpiring(id, h, now) and spent(h) and tonumber(redis.call('ZSCORE', leases, id) or 0) <= now then
    redis.call('ZREM', late, apart(h.deployment, id))
    giveUp(group, id, h)
  end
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
  local lives = h and (h.expires == 0 or h.expires > now)
  local reason = lives and redis.call('HGET', why, id) or ''
  if lives and not ((part == '' or string.find(reason, part, 1, true)) and (since == 0 or at >= since) and (till == 0 or at < till)
    and (deployment == '' or h.deployment == deployment)) then
    return true -- no match: skip reading the entry, which may be large
  end
  local entry = lives and redis.call('XRANGE', stream, id, id)[1]
  if not entry then
    forget(group, id) -- expired or deleted
    redis.call('ZREM', parked, id)
    return false
  end
  for _, text in ipairs(entry[2]) do size = size + #text end
  count = count + 1
  if operation == 'list' then
    local expired = h.expires == at + expiredRetention and 1 or 0
    rows[#rows + 1] = { id, number(h.count), number(h.granted), number(at), dated(entry[2], h), reason, expired }
    return true
  elseif dry then
    return true
  end
  redis.call('ZREM', parked, id)
  redis.call('HDEL', why, id)
  if operation == 'redrive' then
    h.base = h.count
    save(id, h)
    redis.call('ZADD', nexts, now, id)
  else
    finish(group, id, h)
  end
  return false
end

if ARGV[12] then
  for i = 12, #ARGV do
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
