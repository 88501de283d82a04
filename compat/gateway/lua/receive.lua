-- Leases messages for a group: first new ones in stream order, then those whose lease or retry
-- delay has ended, in order of due time.
-- ARGV: group, consumer, max, visibility ms, max concurrency (0: none), start of a new group (0 or $), deployment ("": all),
--       max deliveries (0: no limit), park (1: keep as dead letters)
-- Result: {entries, ms until something may become due or -1, under lease, limited (1)}
local group, consumer, max, visibility = ARGV[1], ARGV[2], tonumber(ARGV[3]), tonumber(ARGV[4])
local concurrency, start, deployment = tonumber(ARGV[5]), ARGV[6], ARGV[7]
deliveries, park = tonumber(ARGV[8]), ARGV[9] == '1'
mature(100)
local room, limited = max, 0
if concurrency > 0 then
  local free = concurrency - redis.call('ZCOUNT', leases, '(' .. number(now), '+inf')
  if free < room then room = free end
  if room <= 0 then limited = 1 end
end
local out = {}
local more = false -- set if a scan stopped at its limit

-- take returns a pending entry's fields. XCLAIM also keeps the native delivery count right for
-- other tools.
local function take(id)
  local got = redis.call('XCLAIM', stream, group, consumer, 0, id)
  if got[1] and got[1][1] then return got[1][2] end
  return nil
end

-- over retires a message that has expired or reached the delivery limit, and reports whether it
-- did.
local function over(id, h)
  if h.expires > 0 and h.expires <= now then
    if not parkExpiring(id, h, now) then forget(group, id) end
  elseif spent(h) then
    giveUp(group, id, h)
  else
    return false
  end
  return true
end

-- again redelivers a message.
local function again(id, h)
  local pairs = take(id)
  if pairs then
    out[#out + 1] = grant(id, pairs, h, visibility)
  else
    forget(group, id)
  end
end

-- passed leases the messages in set, which receives for other deployments skipped.
local function passed(set, lease)
  local from, to, looked = '-', '+', 0
  if deployment ~= '' then from, to = '[' .. deployment .. '\1', '(' .. deployment .. '\2' end
  while #out < room and looked < 1000 do
    local members = redis.call('ZRANGE', set, from, to, 'BYLEX', 'LIMIT', 0, room - #out)
    if #members == 0 then break end
    looked = looked + #members
    redis.call('ZREM', set, unpack(members))
    for _, member in ipairs(members) do
      local own, id = string.match(member, '^(.*)\1(.*)$')
      lease(unpadded(id), own)
    end
  end
  granted()
end

passed(aside, function(id, own)
  local pairs = take(id)
  if not pairs then return end
  local h = { count = 0, granted = 0, expires = expiry(pairs), ahead = 0, base = 0, deployment = own }
  if not over(id, h) then out[#out + 1] = grant(id, pairs, h, visibility) end
end)

local looked, size = 0, 0 -- bound the scan, which blocks other clients; size counts skipped entries
while #out < room and looked < 1000 and size < 2 ^ 20 do
  local got = redis.pcall('XREADGROUP', 'GROUP', group, consumer, 'COUNT', room - #out, 'STREAMS', stream, '>')
  if got and got.err then
    if not string.find(got.err, 'NOGROUP', 1, true) then return got end
    local failed = create(group, start)
    if failed then return failed end
    got = redis.call('XREADGROUP', 'GROUP', group, consumer, 'COUNT', room - #out, 'STREAMS', stream, '>')
  end
  if not got or #got == 0 then break end
  local ids = {}
  for i, entry in ipairs(got[1][2]) do ids[i] = entry[1] end
  local known = redis.call('HMGET', held, unpack(ids))
  for i, entry in ipairs(got[1][2]) do
    local id, pairs = entry[1], entry[2]
    looked = looked + 1
    local expires = expiry(pairs)
    local own = field(pairs, 'tercet-deployment') or ''
    local h = read(known[i])
    if h and h.ahead == 2 then
      forget(group, id) -- already acknowledged by ID
    elseif h then
      h.ahead = 0 -- already received by ID
      save(id, h)
    elseif expires > 0 and expires <= now then
      redis.call('XACK', stream, group, id)
    elseif deployment ~= '' and own ~= deployment then
      for _, text in ipairs(pairs) do size = size + #text end
      if named(id) then redis.call('ZADD', aside, 0, apart(own, id)) end
    elseif named(id) then
      out[#out + 1] = grant(id, pairs, { count = 0, granted = 0, expires = expires, ahead = 0, deployment = own }, visibility)
    end
  end
end

granted()
more = looked >= 1000 or size >= 2 ^ 20

passed(late, function(id)
  local h = load(id)
  if h and not over(id, h) then again(id, h) end
end)

-- Retries for other deployments move to late, so that no receive has to skip them again.
looked = 0
while #out < room and looked < 1000 do
  local due = redis.call('ZRANGE', nexts, '-inf', now, 'BYSCORE', 'LIMIT', 0, room - #out)
  if #due == 0 then break end
  looked = looked + #due
  for _, id in ipairs(due) do
    local h = load(id)
    if not h then
      redis.call('ZREM', nexts, id)
    elseif not over(id, h) then
      if deployment == '' or h.deployment == deployment then
        again(id, h)
      else
        redis.call('ZREM', leases, id)
        redis.call('ZREM', nexts, id)
        redis.call('ZADD', late, 0, apart(h.deployment, id))
      end
    end
  end
  granted()
end

-- At the concurrency limit, only the end of a lease allows another delivery.
local wait = more and 0 or -1
local function soon(first)
  if not first[2] then return end
  local left = math.max(tonumber(first[2]) - now, 0)
  if wait < 0 or left < wait then wait = left end
end
if limited == 1 then
  soon(redis.call('ZRANGE', leases, '(' .. number(now), '+inf', 'BYSCORE', 'LIMIT', 0, 1, 'WITHSCORES'))
else
  soon(redis.call('ZRANGE', nexts, 0, 0, 'WITHSCORES'))
  soon(redis.call('ZRANGE', delayed, 0, 0, 'WITHSCORES'))
end
return { out, wait, redis.call('ZCOUNT', leases, '(' .. number(now), '+inf'), limited }
