-- The delivery rules, shared by all scripts of a consumer group. Their arguments end with the
-- group, max deliveries (0: no limit) and park (0: unset, 1: true, 2: false).
local parking = table.remove(ARGV)
local park = parking ~= '2'
local deliveries = tonumber((table.remove(ARGV)))
local group = table.remove(ARGV)
local leases, nexts, held, aside, parked, why, late = KEYS[5], KEYS[6], KEYS[7], KEYS[8], KEYS[9], KEYS[10], KEYS[11]
local lateOrder, parkedOrder = KEYS[12], KEYS[13]

-- lost has a {reason, count} for each loss, and is returned with the script's result.
local lost = {}
local function report(reason, n) lost[#lost + 1] = { reason, n } end

-- A value in held is "count granted expires ahead base deployment". base is the count at the last
-- redrive. ahead is 1 for a message received by ID ahead of the group's position, and 2 once that
-- message is acknowledged or lost.
local function read(v)
  if not v then return nil end
  local count, granted, expires, ahead, base, deployment = string.match(v, '^(%d+) (%d+) (%d+) (%d) (%d+) (.*)$')
  return { count = tonumber(count), granted = tonumber(granted), expires = tonumber(expires), ahead = tonumber(ahead), base = tonumber(base), deployment = deployment }
end

local function load(id) return read(redis.call('HGET', held, id)) end

local function packed(h)
  return number(h.count) .. ' ' .. number(h.granted) .. ' ' .. number(h.expires) .. ' ' .. number(h.ahead) .. ' ' .. number(h.base or 0) .. ' ' .. h.deployment
end

local function save(id, h) redis.call('HSET', held, id, packed(h)) end

-- backoff returns the earliest time of the next delivery. Exponential backoff starts at the 33rd.
local function backoff(h)
  if h.count < 33 then return 0 end
  return h.granted + math.min(2 ^ (h.count - 32), 900) * 1000
end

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
  local deadline = h.expires > 0 and math.min(now + visibility, h.expires) or now + visibility
  new.held[n + 1], new.held[n + 2] = id, packed(h)
  new.leases[n + 1], new.leases[n + 2] = number(deadline), id
  new.nexts[n + 1], new.nexts[n + 2] = number(math.max(deadline, backoff(h))), id
  return { id, number(h.count), number(now), number(now + visibility), pairs }
end

local function granted()
  if #new.held == 0 then return end
  redis.call('HSET', held, unpack(new.held))
  redis.call('ZADD', leases, unpack(new.leases))
  redis.call('ZADD', nexts, unpack(new.nexts))
  new = { held = {}, leases = {}, nexts = {} }
end

-- forget deletes the group's state for the given messages.
local function forget(...)
  redis.call('XACK', stream, group, ...)
  redis.call('ZREM', leases, ...)
  redis.call('ZREM', nexts, ...)
  redis.call('HDEL', held, ...)
  redis.call('HDEL', why, ...)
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
local function position()
  for _, g in ipairs((groups())) do
    if field(g, 'name') == group then return field(g, 'last-delivered-id') end
  end
  return nil
end

-- create makes the group, and the stream if need be.
local function create(start)
  local made = redis.pcall('XGROUP', 'CREATE', stream, group, start, 'MKSTREAM')
  if made.err and not string.find(made.err, 'BUSYGROUP', 1, true) then return made end
  if made.err then return nil end
  redis.call('HSET', placed, 'created:' .. group, number(now))
  local info = redis.pcall('XINFO', 'STREAM', stream)
  if info.err then return nil end
  local tally = field(info, 'entries-added') - (start == '$' and 0 or field(info, 'length'))
  redis.call('HSET', placed, 'tally:' .. group, number(tally), 'position:' .. group, position())
  return nil
end

-- padded makes ids sort as text.
local function padded(id)
  local ms, seq = string.match(id, '^(%d+)-(%d+)$')
  return string.rep('0', 20 - #ms) .. ms .. '-' .. string.rep('0', 20 - #seq) .. seq
end

-- apart returns an entry's member in aside and late. Members sort by deployment, then by ID.
local function apart(deployment, id) return deployment .. '\1' .. padded(id) end

-- named reports whether an entry fits in a message ID. Entries with a sequence of 2^32 or more,
-- which only other clients create, are left to native consumers.
local function named(id) return tonumber(string.match(id, '-(%d+)$')) < 2 ^ 32 end

local function unpadded(id)
  local ms, seq = string.match(id, '^0*(%d+)-0*(%d+)$')
  return ms .. '-' .. seq
end

-- skipped iterates over a deployment's members of aside, late or late-order, and yields the ID,
-- deployment and member. For "" it merges up to 1000 deployments.
local function skipped(set, deployment)
  local function first(from, own)
    local member = redis.call('ZRANGE', set, from, own and '(' .. own .. '\2' or '+', 'BYLEX', 'LIMIT', 0, 1)[1]
    if not member then return nil end
    local name, key = string.match(member, '^(.*)\1(.*)$')
    return { member = member, own = name, key = key }
  end
  local heads, head = {}, first('[' .. deployment .. '\1', deployment ~= '' and deployment)
  while head and #heads < 1000 do
    heads[#heads + 1] = head
    head = deployment == '' and first('[' .. head.own .. '\2')
  end
  return function()
    if #heads == 0 then return nil end
    local least = 1
    for i = 2, #heads do
      if heads[i].key < heads[least].key then least = i end
    end
    local taken = table.remove(heads, least)
    heads[#heads + 1] = first('(' .. taken.member, taken.own)
    return unpadded(string.match(taken.key, '%S+$')), taken.own, taken.member
  end
end

-- removeLate removes a retry from late and its index.
local function removeLate(id, deployment)
  redis.call('ZREM', late, apart(deployment, id))
  local member = redis.call('HGET', why, 'late:' .. id)
  if not member then return end
  redis.call('ZREM', lateOrder, member)
  redis.call('HDEL', why, 'late:' .. id)
end

-- addLate moves a due retry from next to late.
local function addLate(id, deployment)
  removeLate(id, deployment)
  local member = deployment .. '\1' .. string.format('%016.0f ', redis.call('ZSCORE', nexts, id)) .. padded(id)
  redis.call('ZREM', nexts, id)
  redis.call('ZADD', late, 0, apart(deployment, id))
  redis.call('ZADD', lateOrder, 0, member)
  redis.call('HSET', why, 'late:' .. id, member)
end

local function unpark(id)
  redis.call('ZREM', parked, id)
  redis.call('ZREM', parkedOrder, padded(id))
  redis.call('HDEL', why, 'unsettled:' .. id, 'rejected:' .. id, 'expired:' .. id, 'spent:' .. id)
end

-- dueRetries returns up to most IDs by due time. The set sorts equal times by text, with 1-10
-- before 1-2, so it reads ahead by the size of one response and sorts again.
local function dueRetries(most)
  local rows, ids, due = redis.call('ZRANGE', nexts, '-inf', now, 'BYSCORE', 'LIMIT', 0, most + 10, 'WITHSCORES'), {}, {}
  for i = 1, #rows, 2 do ids[#ids + 1], due[rows[i]] = rows[i], tonumber(rows[i + 1]) end
  table.sort(ids, function(a, b) return due[a] < due[b] or due[a] == due[b] and before(a, b) end)
  return { unpack(ids, 1, math.min(most, #ids)) }
end

-- finish ends the group's work on a message. One ahead of the group's position is remembered, so
-- that it is not delivered again.
local function finish(id, h)
  local ahead = h.ahead == 1
  forget(id)
  h.ahead = 2
  if ahead then save(id, h) end
end

-- lose finishes a message without an acknowledgement.
local function lose(id, h, reason)
  report(reason, 1)
  unpark(id)
  removeLate(id, h.deployment)
  finish(id, h)
end

-- vanished finishes a message that another client has deleted or acknowledged.
local function vanished(id, h)
  if redis.call('XRANGE', stream, id, id)[1] then return finish(id, h) end
  h.ahead = 0
  lose(id, h, 'removed')
end

-- missed passes an entry that expired undelivered. That is a loss if the group existed by then.
local function missed(id, expires)
  redis.call('XACK', stream, group, id)
  if existed(group, expires) then report('expired', 1) end
end

-- deadLetterRetention is how long a dead letter is kept, in ms.
local deadLetterRetention = 7 * 24 * 3600 * 1000

-- outlives reports whether a dead letter may be kept beyond its message's retention. One that the
-- sender named is a promise to delete.
local function outlives(id)
  local entry = parking ~= '1' and redis.call('XRANGE', stream, id, id)[1]
  return not (entry and field(entry[2], 'tercet-named'))
end

-- parkAt makes a message a dead letter as of a time. The mark of the cause has that time, because
-- an older gateway's redrive leaves it behind.
local function parkAt(id, h, at, cause)
  redis.call('HSET', why, cause .. ':' .. id, number(at))
  if h.expires > 0 and outlives(id) then h.expires = math.max(h.expires, at + deadLetterRetention) end
  save(id, h)
  redis.call('ZADD', parked, at, id)
  redis.call('ZADD', parkedOrder, 0, padded(id))
  redis.call('ZREM', nexts, id)
  redis.call('ZREM', leases, id)
  removeLate(id, h.deployment)
end

-- giveUp parks or loses a message that reached the delivery limit at a time.
local function giveUp(id, h, at)
  if park then parkAt(id, h, at, 'spent') else lose(id, h, 'max_deliveries') end
end

-- leaseExpired takes the place of the last error if a dead letter's last lease expired.
local leaseExpired = 'max_deliveries'

-- parkExpiring parks a message that was leased without success and expires by the time due, and
-- reports whether it did.
local function parkExpiring(id, h, due)
  if not (park and h.expires > 0 and h.expires <= due) then return false end
  if ended(h.expires) and not outlives(id) then return false end
  parkAt(id, h, math.min(now, h.expires), 'expired')
  return true
end

-- reject parks a message whose error is final.
local function reject(id, h) parkAt(id, h, now, 'rejected') end

-- retire parks or loses a message whose retention or last lease has ended, as of that moment, and
-- reports whether one has. Every script calls it before it acts on a message.
local function retire(id, h)
  if h.ahead == 2 or not (ended(h.expires) or spent(h)) then return false end
  if not redis.call('ZSCORE', parked, id) then
    local deadline = redis.call('ZSCORE', leases, id)
    local at = tonumber(deadline or now)
    if spent(h) and at <= now and (h.expires == 0 or at < h.expires) then
      if deadline then redis.call('HSET', why, id, leaseExpired) end
      giveUp(id, h, at)
    elseif not ended(h.expires) then
      return false
    elseif not parkExpiring(id, h, now) then
      lose(id, h, 'expired')
    elseif deadline then -- the handler may still be running, and its result counts
      redis.call('HSET', why, 'unsettled:' .. id, number(h.granted))
    end
  end
  if h.ahead ~= 2 and ended(h.expires) then lose(id, h, 'dead_letter_expired') end
  return true
end
