-- Lists, redrives or drops a group's dead letters, in stream order.
-- ARGV: operation (list, redrive, drop), max, cursor (0 at first), dry run (1), part of the reason, since, until (ms, 0: no bound),
--       deployment, then the selected IDs (none: all), each prefixed by its kind (p or d)
-- Result: {count, cursor or 0 at the end, rows}; a row is {id, deliveries, last delivery time,
-- time of parking, fields, last error, reason}. The scan is bounded, so it may
-- stop with fewer than max.
local operation, max, cursor = ARGV[1], tonumber(ARGV[2]), tonumber(ARGV[3])
local dry, part, since, till, deployment = ARGV[4] == '1', ARGV[5], tonumber(ARGV[6]), tonumber(ARGV[7]), ARGV[8]
local function length(set) return redis.call('ZCOUNT', set, '-inf', '+inf') end
-- A call ends when looked reaches most. Changing a message takes several more commands than reading it.
local most, changeCost = 1000, 4
local count, rows, looked, size = 0, {}, 0, 0

-- review parks a message that has expired or whose last lease has, even if no receive has run since.
local function review(id)
  local h = load(id)
  looked = looked + (h and retire(id, h) and changeCost or 1)
end

-- work applies the operation to a dead letter if it matches, and reports whether it is still
-- parked.
local function work(id, at)
  looked = looked + 1
  local h = load(id)
  if h and at then retire(id, h) end
  if not (h and at) or h.ahead == 2 then
    unpark(id)
    return false
  end
  local failure, reason = redis.call('HGET', why, id) or '', 'released'
  local function marked(cause) return redis.call('HGET', why, cause .. ':' .. id) == number(at) end
  if marked('rejected') then
    reason = 'rejected'
  elseif failure == leaseExpired then
    failure, reason = '', 'lease_expired'
  elseif marked('expired') or not marked('spent') and h.expires == at + deadLetterRetention then
    reason = 'expired' -- up to 0.11.0, only its retention shows this
  end
  -- Up to 0.4.0, the error of a message that reached the limit without one was "max_deliveries".
  local matches = string.find(failure, part, 1, true) or part == 'max_deliveries' and failure == '' and reason ~= 'expired' and reason ~= 'rejected'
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
  looked = looked + changeCost - 1
  if operation == 'redrive' then
    unpark(id)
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
    if id then review(id) end
    local at = id and redis.call('ZSCORE', parked, id)
    if at then work(id, tonumber(at)) end
  end
  return { count, 0, rows }
end

-- A scan first reviews next and late, each from its last rank down, so that removals make it skip
-- nothing. Meanwhile the cursor is the set's base plus the number of ranks left.
local span = 2 ^ 30
if cursor == 0 and (park or deliveries > 0) then cursor = 3 * span - 1 end
for i, set in ipairs({ nexts, late }) do
  local base = (i + 1) * span
  if cursor >= base and cursor < base + span then
    local left = math.min(cursor - base, length(set))
    local members = left > 0 and redis.call('ZRANGE', set, math.max(left - most, 0), left - 1) or {}
    while left > 0 do
      if looked >= most then return { 0, number(base + left), rows } end
      local member = table.remove(members)
      review(set == late and unpadded(string.match(member, '\1(.*)$')) or member)
      left = left - 1
    end
    cursor = set == late and 0 or 4 * span - 1
  end
end

-- Gateways up to 0.4.0 do not update the index. Repair it, 1000 ranks per call.
local repair = redis.call('HGET', placed, 'repair:' .. group)
if repair or length(parked) ~= length(parkedOrder) then
  local from = tonumber(repair or 0)
  local ids, members = redis.call('ZRANGE', parked, from, from + 999), redis.call('ZRANGE', parkedOrder, from, from + 999)
  for _, id in ipairs(ids) do redis.call('ZADD', parkedOrder, 0, padded(id)) end
  for _, member in ipairs(members) do
    if not redis.call('ZSCORE', parked, unpadded(member)) then redis.call('ZREM', parkedOrder, member) end
  end
  if #ids + #members > 0 then redis.call('HSET', placed, 'repair:' .. group, from + 1000) else redis.call('HDEL', placed, 'repair:' .. group) end
  return { 0, math.max(cursor, 1), rows }
end

-- A cursor is an entry ID, as ms * 2048 + sequence, so that a redrive does not revisit a message that
-- is parked again. If that is not between 2^32 and 2^53, the cursor is the rank plus one.
local rank = math.max(cursor - 1, 0)
if cursor >= 2 ^ 32 then
  -- Binary search: ZLEXCOUNT is not among the required commands.
  local from, high = padded(number(math.floor(cursor / 2048)) .. '-' .. number(cursor % 2048)), length(parkedOrder)
  rank = 0
  while rank < high do
    local middle = math.floor((rank + high) / 2)
    if redis.call('ZRANGE', parkedOrder, middle, middle)[1] < from then rank = middle + 1 else high = middle end
  end
end
while true do
  local member = redis.call('ZRANGE', parkedOrder, rank, rank)[1]
  if not member then return { count, 0, rows } end
  local id = unpadded(member)
  if count >= max or looked >= most or size >= 2 ^ 20 then
    local ms, seq = string.match(id, '^(%d+)-(%d+)$')
    cursor = ms * 2048 + seq
    return { count, number(tonumber(seq) < 2048 and cursor >= 2 ^ 32 and cursor < 2 ^ 53 and cursor or rank + 1), rows }
  end
  if work(id, tonumber(redis.call('ZSCORE', parked, id))) then rank = rank + 1 end
end
