-- Ends or changes leases.
-- ARGV: group, operation (ack, extend, release), ms, reason, deployment, max deliveries (0: no limit), park (1: keep as dead letters), then for each
--       lease: id, count and time of the grant, their low 24 and 40 bits
-- Result: {codes, expiry}; codes: ok, gone, stale, released, over, expiry
local group, operation, ms, reason, deployment = ARGV[1], ARGV[2], tonumber(ARGV[3]), ARGV[4], ARGV[5]
deliveries, park = tonumber(ARGV[6]), ARGV[7] == '1'
local codes, limit = {}, 0
local ids, ended, seen = {}, {}, {}
for i = 8, #ARGV, 3 do ids[#ids + 1] = ARGV[i] end
local known, deadlines = redis.call('HMGET', held, unpack(ids)), redis.call('ZMSCORE', leases, unpack(ids))
for i = 8, #ARGV, 3 do
  local id, count, since = ARGV[i], tonumber(ARGV[i + 1]), tonumber(ARGV[i + 2])
  local n = #codes + 1
  if seen[id] then
    -- The same lease appears twice in this batch: the second must see the first's effect.
    if #ended > 0 then forget(group, unpack(ended)) end
    ended = {}
    known[n], deadlines[n] = redis.call('HGET', held, id), redis.call('ZSCORE', leases, id)
  end
  seen[id] = true
  local h = read(known[n])
  local code = 'ok'
  if not h or h.ahead == 2 or h.expires > 0 and h.expires <= now or deployment ~= '' and h.deployment ~= deployment then
    code = 'gone'
  elseif h.count % 2 ^ 24 ~= count or h.granted % 2 ^ 40 ~= since then
    code = 'stale'
  else
    local deadline = deadlines[n]
    if not deadline then
      code = 'released'
    elseif tonumber(deadline) <= now then
      code = 'over'
    elseif operation == 'ack' then
      if h.ahead == 1 then
        finish(group, id, h)
      else
        ended[#ended + 1] = id
      end
    elseif operation == 'release' then
      redis.call('ZREM', leases, id)
      if reason ~= '' then redis.call('HSET', why, id, reason) end
      local due = math.max(now + ms, backoff(h))
      if spent(h) then
        giveUp(group, id, h)
      elseif not parkExpiring(id, h, due) then
        redis.call('ZADD', nexts, due, id)
      end
    elseif h.expires > 0 and now + ms > h.expires then
      code, limit = 'expiry', h.expires
    else
      redis.call('ZADD', leases, now + ms, id)
      redis.call('ZADD', nexts, math.max(now + ms, backoff(h)), id)
    end
  end
  codes[n] = code
end
if #ended > 0 then forget(group, unpack(ended)) end
return { codes, number(limit) }
