-- Leases messages for a group: first new ones in stream order, then those whose lease or retry
-- delay has ended, in order of due time.
-- ARGV: consumer, max, visibility ms, max concurrency (0: none), start of a new group (0 or $), deployment ("": all)
-- Result: {entries, ms until something may become due or -1, under lease, limited (1)}; the last three only without entries
local consumer, max, visibility = ARGV[1], tonumber(ARGV[2]), tonumber(ARGV[3])
local concurrency, start, deployment = tonumber(ARGV[4]), ARGV[5], ARGV[6]
local small = max <= 10
local bytes = (small and 7 or 4) * 2 ^ 20

-- earliest returns the lowest score of a set, or infinity.
local function earliest(set) return tonumber(redis.call('ZRANGE', set, '0', '0', 'WITHSCORES')[2]) or math.huge end

local delayEnd = earliest(delayed)
if delayEnd <= now then
  mature(100)
  delayEnd = earliest(delayed)
end
audit(1000)
local room, limited, busy = max, 0, 0
if concurrency > 0 then
  busy = redis.call('ZCOUNT', leases, '(' .. number(now), '+inf')
  room = math.min(room, concurrency - busy)
  if room <= 0 then limited = 1 end
end
local out = {}
local more = false -- set if a scan stopped at its limit

local hasLast = false

-- offer leases a message. If the response cannot take it, it ends the response and returns false.
-- A consumer may abandon a small response at its first failure, so such a response has at most one
-- retry on its last delivery, and that comes first.
local function offer(id, pairs, h, retry)
  local last = retry and small and deliveries > 0 and h.count - h.base >= deliveries - 1
  for i = 1, #pairs do bytes = bytes - #pairs[i] end
  if last and hasLast or bytes < 0 and #out > 0 then
    room = #out
    return false
  end
  hasLast = hasLast or last
  table.insert(out, last and 1 or #out + 1, grant(id, pairs, h, visibility))
  return true
end

local function unseen(expires, own)
  return { count = 0, granted = 0, expires = expires, ahead = 0, base = 0, deployment = own }
end

-- claim returns a pending entry's fields, and sets the delivery count that other clients see.
local function claim(id, count)
  local got = redis.call('XCLAIM', stream, group, consumer, 0, id, 'RETRYCOUNT', number(count))
  return got[1] and got[1][2]
end

-- again redelivers a message, and returns false if it must wait for the next response.
local function again(id, h)
  local pairs = claim(id, h.count + 1)
  if not pairs then
    vanished(id, h)
  elseif not offer(id, dated(pairs, h), h, true) then
    claim(id, h.count)
    return false
  end
  return true
end

-- passed leases the messages in set, which earlier receives skipped.
local function passed(set, lease)
  if #out >= room or earliest(set) == math.huge then return end
  local looked = 0
  for id, own, member in skipped(set, deployment) do
    if not lease(id, own) then break end
    redis.call('ZREM', set, member)
    looked = looked + 1
    if #out >= room or looked >= 1000 then break end
  end
  more = more or looked >= 1000
  granted()
end

passed(aside, function(id, own)
  local pairs = claim(id, 1)
  if not pairs then
    vanished(id, unseen(0, own))
  elseif ended(expiry(pairs)) then
    missed(id, expiry(pairs))
  else
    return offer(id, pairs, unseen(expiry(pairs), own))
  end
  return true
end)

local looked, size = 0, 0 -- bound the scan, which blocks other clients; size counts skipped entries
local untallied, firstRead, lastRead = 0
while #out < room and looked < 1000 and size < 2 ^ 20 do
  local count = math.min(room - #out, 10)
  local got = redis.pcall('XREADGROUP', 'GROUP', group, consumer, 'COUNT', count, 'STREAMS', stream, '>')
  if got and got.err then
    if not string.find(got.err, 'NOGROUP', 1, true) then return got end
    local failed = create(start)
    if failed then return failed end
    got = redis.call('XREADGROUP', 'GROUP', group, consumer, 'COUNT', count, 'STREAMS', stream, '>')
  end
  if not got or #got == 0 then break end
  local ids = {}
  for i, entry in ipairs(got[1][2]) do ids[i] = entry[1] end
  firstRead, lastRead = firstRead or ids[1], ids[#ids]
  local known = redis.call('HMGET', held, unpack(ids))
  for i, entry in ipairs(got[1][2]) do
    local id, pairs = entry[1], entry[2]
    looked = looked + 1
    local expires = expiry(pairs)
    local own = field(pairs, 'tercet-deployment') or ''
    local h = read(known[i])
    if not h then untallied = untallied + 1 end
    if h and h.ahead == 2 then
      forget(id) -- already acknowledged by ID
    elseif h then
      h.ahead = 0 -- already received by ID
      save(id, h)
    elseif ended(expires) then
      missed(id, expires)
    elseif not (named(id) and (deployment == '' or own == deployment) and offer(id, pairs, unseen(expires, own))) then
      for _, text in ipairs(pairs) do size = size + #text end
      if named(id) then redis.call('ZADD', aside, 0, apart(own, id)) end
    end
  end
  if #ids < count then break end
end
if firstRead then advance(untallied, firstRead, lastRead) end
granted()
more = more or looked >= 1000 or size >= 2 ^ 20

local function retry(id, own)
  local h = redis.call('ZSCORE', late, apart(own, id)) and load(id)
  if h and not retire(id, h) and not again(id, h) then return false end
  removeLate(id, own)
  return true
end
if #out < room and redis.call('ZRANGE', late, 0, 0)[1] then
  passed(lateOrder, retry)
  passed(late, retry) -- gateways up to 0.4.0 do not update the index
end

-- Retries for other deployments move to late, so that no receive has to skip them again.
local retryAt = math.huge
looked = 0
while #out < room and looked < 1000 do
  retryAt = earliest(nexts)
  if retryAt > now then break end
  local due = dueRetries(room - #out)
  if #due == 0 then break end
  looked = looked + #due
  for _, id in ipairs(due) do
    local h = load(id)
    if not h then
      redis.call('ZREM', nexts, id)
    elseif not retire(id, h) then
      if deployment == '' or h.deployment == deployment then
        if not again(id, h) then break end
      else
        addLate(id, h.deployment)
      end
    end
  end
  granted()
end

if #out > 0 then return { out, -1, 0, 0 } end

-- At the concurrency limit, only the end of a lease allows another delivery.
local at
if limited == 1 then
  at = tonumber(redis.call('ZRANGE', leases, '(' .. number(now), '+inf', 'BYSCORE', 'LIMIT', 0, 1, 'WITHSCORES')[2]) or math.huge
else
  at = more and now or math.min(retryAt, delayEnd)
end
return { out, at < math.huge and math.max(at - now, 0) or -1, busy, limited }
