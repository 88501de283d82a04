-- Counts the messages that left the topic before the group reached them.

-- advance adds n entries to the group's tally, and records the position after a read.
local function advance(n, at)
  if not redis.call('HGET', placed, 'tally:' .. group) then return end
  increase('tally:' .. group, n)
  if at then redis.call('HSET', placed, 'position:' .. group, at) end
end

-- unread returns the number of entries after a position, or nil if that needs a long scan.
local function unread(info, at)
  local first = field(info, 'first-entry')
  if not first or before(at, first[1]) then return field(info, 'length') end
  if not before(at, field(info, 'last-entry')[1]) then return 0 end
  local n = #redis.call('XRANGE', stream, '(' .. at, '+', 'COUNT', 10)
  return n < 10 and n or nil
end

-- audit reports the losses, at most once in an interval of ms. Call it before every read.
local function audit(interval)
  local at = position()
  if not at then return end
  local tally, known, audited, expired = unpack(redis.call('HMGET', placed, 'tally:' .. group, 'position:' .. group, 'audited:' .. group, 'expired:' .. group))
  if expired then
    report('expired', tonumber(expired))
    redis.call('HDEL', placed, 'expired:' .. group)
  end
  if tally and known ~= at then -- another client has read an unknown number of entries
    tally = false
    redis.call('HDEL', placed, 'tally:' .. group)
  end
  if audited and math.abs(now - audited) < interval then return end
  redis.call('HSET', placed, 'audited:' .. group, number(now))
  local info = redis.pcall('XINFO', 'STREAM', stream)
  if info.err then return end
  local added, left = field(info, 'entries-added'), unread(info, at)
  local removed = tally and left and added - left - tally or 0
  if removed > 0 then report('removed', removed) end
  if removed > 0 or left == 0 then redis.call('HSET', placed, 'tally:' .. group, number(added - left), 'position:' .. group, at) end
end
