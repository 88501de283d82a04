-- Ends or changes leases.
-- ARGV: operation (ack, extend, release, reject, takeback), ms, reason, deployment, consumer, then for each
--       lease: id, count and time of the grant, their low 24 and 40 bits
-- Result: {codes, expiry}; codes: ok, rejected, gone, stale, released, over, expiry
local operation, ms, reason, deployment, consumer = ARGV[1], tonumber(ARGV[2]), ARGV[3], ARGV[4], ARGV[5]
local final = operation == 'reject'
if final then operation = 'release' end

-- outlived reports whether a dead letter has outlived its message and awaits no result. A consumer
-- cannot tell it from a message that was deleted.
local function outlived(id)
  if not redis.call('ZSCORE', parked, id) or redis.call('HGET', why, 'unsettled:' .. id) then return false end
  local entry = redis.call('XRANGE', stream, id, id)[1]
  return entry and ended(expiry(entry[2]))
end

local codes, limit = {}, 0
local ids, acked, seen = {}, {}, {}
for i = 6, #ARGV, 3 do ids[#ids + 1] = ARGV[i] end
local known, deadlines = redis.call('HMGET', held, unpack(ids)), redis.call('ZMSCORE', leases, unpack(ids))
for i = 6, #ARGV, 3 do
  local id, count, since = ARGV[i], tonumber(ARGV[i + 1]), tonumber(ARGV[i + 2])
  local n = #codes + 1
  if seen[id] then
    -- The same lease appears twice in this batch: the second must see the first's effect.
    if #acked > 0 then forget(unpack(acked)) end
    acked = {}
    known[n], deadlines[n] = redis.call('HGET', held, id), redis.call('ZSCORE', leases, id)
  end
  seen[id] = true
  local h = read(known[n])
  if h and retire(id, h) then deadlines[n] = false end
  local code = 'ok'
  if not h or h.ahead == 2 or deployment ~= '' and h.deployment ~= deployment or not deadlines[n] and outlived(id) then
    code = 'gone'
  elseif h.count % 2 ^ 24 ~= count or h.granted % 2 ^ 40 ~= since then
    code = 'stale'
  else
    local deadline = deadlines[n]
    local awaited = not deadline and redis.call('HGET', why, 'unsettled:' .. id) == number(h.granted)
    if awaited and operation == 'ack' then
      unpark(id)
      finish(id, h)
    elseif awaited and operation == 'release' then
      redis.call('HDEL', why, id, 'unsettled:' .. id)
      if reason ~= '' then redis.call('HSET', why, id, reason) end
      if final then code = 'rejected' end
    elseif not deadline then
      code = 'released'
    elseif tonumber(deadline) <= now then
      code = 'over'
    elseif operation == 'ack' then
      if h.ahead == 1 then
        finish(id, h)
      else
        acked[#acked + 1] = id
      end
    elseif operation == 'release' then
      redis.call('ZREM', leases, id)
      if reason ~= '' then redis.call('HSET', why, id, reason) else redis.call('HDEL', why, id) end
      if final and park then
        reject(id, h)
        code = 'rejected'
      elseif spent(h) then
        giveUp(id, h, now)
      elseif not parkExpiring(id, h, now + ms) then
        redis.call('ZADD', nexts, math.max(now + ms, backoff(h)), id)
      end
    elseif operation == 'takeback' then -- the message never reached a consumer
      h.count = h.count - 1
      save(id, h)
      redis.call('XCLAIM', stream, group, consumer, 0, id, 'RETRYCOUNT', number(h.count), 'JUSTID')
      redis.call('ZREM', leases, id)
      redis.call('ZADD', nexts, math.max(now + ms, backoff(h)), id)
    elseif h.expires > 0 and now + ms > h.expires then
      code, limit = 'expiry', h.expires
    else
      redis.call('ZADD', leases, now + ms, id)
      redis.call('ZADD', nexts, math.max(now + ms, backoff(h)), id)
    end
  end
  codes[n] = code
end
if #acked > 0 then forget(unpack(acked)) end
return { codes, number(limit) }
