-- Shared by all scripts of a topic. Keys, in this order:
--   1 stream, 2 delayed, 3 staged, 4 placed, 5 leases, 6 next, 7 held, 8 aside, 9 parked, 10 why, 11 late
-- All of them hash to the stream's slot. DESIGN.md describes their contents.
local stream, delayed, staged, placed = KEYS[1], KEYS[2], KEYS[3], KEYS[4]
local leases, nexts, held, aside, parked, why, late = KEYS[5], KEYS[6], KEYS[7], KEYS[8], KEYS[9], KEYS[10], KEYS[11]

local clock = redis.call('TIME')
local now = clock[1] * 1000 + math.floor(clock[2] / 1000)

-- number turns a score or a count into decimal digits; Lua's own form would be 1.7e+12.
local function number(n) return string.format('%.0f', n) end

-- field returns the value of a field in a flat list of pairs.
local function field(pairs, name)
  for i = 1, #pairs, 2 do
    if pairs[i] == name then return pairs[i + 1] end
  end
  return nil
end

-- expiry returns when an entry expires, 0 for never. It ignores an invalid value, which another
-- client may write and which must not block the topic.
local function expiry(pairs)
  local at = string.match(field(pairs, 'tercet-expires') or '', '^%d+$')
  return at and #at < 16 and tonumber(at) or 0
end

-- fresh returns a new message number. It is based on the clock, so it is unique even after data
-- loss.
local function fresh()
  local n = number(math.max(tonumber(redis.call('HGET', placed, 'sequence') or '0') + 1, now * 1000))
  redis.call('HSET', placed, 'sequence', n)
  return n
end

-- mature moves up to most due delayed messages into the stream.
local function mature(most)
  local due = redis.call('ZRANGE', delayed, '-inf', now, 'BYSCORE', 'LIMIT', 0, most)
  for _, n in ipairs(due) do
    local packed = redis.call('HGET', staged, n)
    if packed then
      local pairs = cmsgpack.unpack(packed)
      local expires = expiry(pairs)
      if expires == 0 or expires > now then
        local id = redis.call('XADD', stream, '*', unpack(pairs))
        redis.call('HSET', placed, n, id)
      end
      redis.call('HDEL', staged, n)
    end
    redis.call('ZREM', delayed, n)
  end
end

-- A value in held is "count granted expires ahead base deployment". base is the count at the last
-- redrive. ahead is 1 for a message received by ID ahead of the group's position, and 2 once that
-- message is acknowledged.
local function read(v)
  if not v then return nil end
  local count, granted, expires, ahead, base, deployment = string.match(v, '^(%d+) (%d+) (%d+) (%d) (%d+) (.*)$')
  return { count = tonumber(count), granted = tonumber(granted), expires = tonumber(expires), ahead = tonumber(ahead), base = tonumber(base), deployment = deployment }
end

local function load(id) return read(redis.call('HGET', held, id)) end

local function packed(h)
  return number(h.count) .. ' ' .. number(h.granted) .. ' ' .. number(h.expires) .. ' ' .. h.ahead .. ' ' .. number(h.base or 0) .. ' ' .. h.deployment
end

local function save(id, h) redis.call('HSET', held, id, packed(h)) end

-- backoff returns the earliest time of the next delivery. Exponential backoff starts at the 33rd.
local function backoff(h)
  if h.count < 33 then return 0 end
  return h.granted + math.min(2 ^ (h.count - 32), 900) * 1000
end

-- MaxDeliveries (0: no limit) and Park. Scripts that need them set them from ARGV.
local deliveries, park = 0, false

-- spent reports whether a message has reached the delivery limit.
local function spent(h) return deliveries > 0 and h.count - h.base >= deliveries end

-- dated gives an entry's fields the expiry in h, which is later once it has expired as a failure.
local function dated(pairs, h)
  for i = 1, #pairs, 2 do
    if pairs[i] == 'tercet-expires' and h.expires > expiry(pairs) then pairs[i + 1] = number(h.expires) end
  end
  return pairs
end

-- grant leases a message and returns its result row. The writes are buffered until granted is
-- called, because one command per key for all messages is much cheaper.
local new = { held = {}, leases = {}, nexts = {} }
local function grant(id, pairs, h, visibility)
  h.count = h.count + 1
  h.granted = now
  local n = #new.held
  new.held[n + 1], new.held[n + 2] = id, packed(h)
  new.leases[n + 1], new.leases[n + 2] = now + visibility, id
  new.nexts[n + 1], new.nexts[n + 2] = math.max(now + visibility, backoff(h)), id
  return { id, number(h.count), number(now), number(now + visibility), dated(pairs, h) }
end

local function granted()
  if #new.held == 0 then return end
  redis.call('HSET', held, unpack(new.held))
  redis.call('ZADD', leases, unpack(new.leases))
  redis.call('ZADD', nexts, unpack(new.nexts))
  new = { held = {}, leases = {}, nexts = {} }
end

-- forget deletes the group's state for the given messages.
local function forget(group, ...)
  redis.call('XACK', stream, group, ...)
  redis.call('ZREM', leases, ...)
  redis.call('ZREM', nexts, ...)
  redis.call('HDEL', held, ...)
  redis.call('HDEL', why, ...)
end

-- finish acknowledges a message. One ahead of the group's position is remembered, so that it is not
-- delivered again.
local function finish(group, id, h)
  if h.ahead ~= 1 then
    forget(group, id)
    return
  end
  h.ahead = 2
  redis.call('XACK', stream, group, id)
  redis.call('ZREM', leases, id)
  redis.call('ZREM', nexts, id)
  redis.call('HDEL', why, id)
  save(id, h)
end

-- parkAt makes a message a dead letter as of a time. A consumer's reason is kept.
local function parkAt(id, at, reason)
  redis.call('ZADD', parked, at, id)
  if not redis.call('HGET', why, id) then redis.call('HSET', why, id, reason) end
  redis.call('ZREM', nexts, id)
  redis.call('ZREM', leases, id)
end

-- giveUp parks or drops a message that has reached the delivery limit.
local function giveUp(group, id, h)
  if park then parkAt(id, now, 'max_deliveries') else finish(group, id, h) end
end

-- before reports whether entry ID a is less than b.
local function before(a, b)
  local ams, aseq = string.match(a, '^(%d+)-(%d+)$')
  local bms, bseq = string.match(b, '^(%d+)-(%d+)$')
  if #ams ~= #bms then return #ams < #bms end
  if ams ~= bms then return ams < bms end
  if #aseq ~= #bseq then return #aseq < #bseq end
  return aseq < bseq
end

-- position returns the id of the last message the group has passed, nil without the group.
local function position(group)
  local groups = redis.pcall('XINFO', 'GROUPS', stream)
  if groups.err then return nil end
  for _, g in ipairs(groups) do
    if field(g, 'name') == group then return field(g, 'last-delivered-id') end
  end
  return nil
end

-- create makes the group, and the stream if need be.
local function create(group, start)
  local made = redis.pcall('XGROUP', 'CREATE', stream, group, start, 'MKSTREAM')
  if made.err and not string.find(made.err, 'BUSYGROUP', 1, true) then return made end
  return nil
end

-- padded makes ids sort as text.
local function padded(id)
  local ms, seq = string.match(id, '^(%d+)-(%d+)$')
  return string.rep('0', 20 - #ms) .. ms .. '-' .. string.rep('0', 20 - #seq) .. seq
end

-- apart returns an entry's member in aside and late. Members sort by deployment, then by ID.
local function apart(deployment, id) return deployment .. '\1' .. padded(id) end

-- expiredRetention is how long a dead letter with the reason "expired" is kept, in ms.
local expiredRetention = 7 * 24 * 3600 * 1000

-- parkExpiring parks a message that was delivered without success and expires by the time due, and
-- reports whether it did. The dead letter outlives the message's retention.
local function parkExpiring(id, h, due)
  local failed = h.count > h.base and h.ahead ~= 2
  if not (park and failed and h.expires > 0 and h.expires <= due) or redis.call('ZSCORE', parked, id) then
    return false
  end
  local at = math.min(now, h.expires)
  h.expires = math.max(h.expires, at + expiredRetention)
  save(id, h)
  parkAt(id, at, 'expired')
  redis.call('ZREM', late, apart(h.deployment, id))
  return true
end

-- named reports whether an entry fits in a message ID. Entries with a sequence of 2^32 or more,
-- which only other clients create, are left to native consumers.
local function named(id) return tonumber(string.match(id, '-(%d+)$')) < 2 ^ 32 end

local function unpadded(id)
  local ms, seq = string.match(id, '^0*(%d+)-0*(%d+)$')
  return ms .. '-' .. seq
end
