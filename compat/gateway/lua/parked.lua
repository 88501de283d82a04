-- Lists, redrives or drops a group's dead letters, in the order in which they were parked.
-- ARGV: group, operation (list, redrive, drop), max, rank to begin at, dry run (1), part of the reason, since, until (ms, 0: no bound),
--       deployment, max deliveries (0: no limit), park (1: keep as dead letters), then the selected IDs (none: all), each prefixed by its kind (p or d)
-- Result: {count, rank to continue at or 0, rows}; a row is {id, deliveries, last delivery time,
-- time of parking, fields, reason}. The scan is bounded, so it may stop with fewer than max.
local group, operation, max, rank = ARGV[1], ARGV[2], tonumber(ARGV[3]), tonumber(ARGV[4])
local dry, part, since, till, deployment = ARGV[5] == '1', ARGV[6], tonumber(ARGV[7]), tonumber(ARGV[8]), ARGV[9]
deliveries, park = tonumber(ARGV[10]), ARGV[11] == '1'
-- Park messages whose last lease has expired, even if no receive has run since.
if deliveries > 0 then
  for _, id in ipairs(redis.call('ZRANGE', leases, '-inf', now, 'BYSCORE', 'LIMIT', 0, 1000)) do
    local h = load(id)
    if h and spent(h) then giveUp(group, id, h) end
  end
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
    rows[#rows + 1] = { id, number(h.count), number(h.granted), number(at), entry[2], reason }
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
