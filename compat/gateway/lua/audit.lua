-- Counts the messages that left the topic before the group reached them.

-- advance adds n entries to the group's tally. After a read it takes the first and last ID, and ends the
-- tally if they do not follow the last read: another client has then moved the group.
local function advance(n, first, last)
  local tally, known = unpack(redis.call('HMGET', placed, 'tally:' .. group, 'position:' .. group))
  if not tally then return end
  if first and (not before(known, first) or redis.call('XRANGE', stream, '(' .. known, '(' .. first, 'COUNT', 1)[1]) then
    redis.call('HDEL', placed, 'tally:' .. group)
  else
    redis.call('HSET', placed, 'tally:' .. group, number(tally + n), 'position:' .. group, last or known)
  end
end

-- shared reports whether several consumers have used the group in the last ms. One may have deleted
-- what it read, which advance cannot see.
local function shared(ms)
  local rows, n = redis.pcall('XINFO', 'CONSUMERS', stream, group), 0
  for _, row in ipairs(rows) do
    if field(row, 'idle') <= ms then n = n + 1 end
  end
  return rows.err or n > 1
end

-- unread returns the number of entries after a position, or nil if that needs a long scan.
local function unread(info, at)
  local first = field(info, 'first-entry')
  if not first or before(at, first[1]) then return field(info, 'length') end
  if not before(at, field(info, 'last-entry')[1]) then return 0 end
  local n = #redis.call('XRANGE', stream, '(' .. at, '+', 'COUNT', 10)
  return n < 10 and n or nil
end

-- audit reports the losses, at most once in an interval of ms. Its cost grows with the topic's groups.
local function audit(interval)
  local tally, known, audited, expired = unpack(redis.call('HMGET', placed, 'tally:' .. group, 'position:' .. group, 'audited:' .. group, 'expired:' .. group))
  if expired then
    report('expired', tonumber(expired))
    redis.call('HDEL', placed, 'expired:' .. group)
  end
  local age = math.abs(now - (audited or 0))
  local at = age >= interval and position()
  if not at then return end
  if tally and (known ~= at or shared(age + 10)) then -- another client has read an unknown number of entries
    tally = false
    redis.call('HDEL', placed, 'tally:' .. group)
  end
  redis.call('HSET', placed, 'audited:' .. group, number(now))
  local info = redis.pcall('XINFO', 'STREAM', stream)
  if info.err then return end
  local added, left = field(info, 'entries-added'), unread(info, at)
  local removed = tally and left and added - left - tally or 0
  if removed > 0 then report('removed', removed) end
  if removed > 0 or left == 0 then redis.call('HSET', placed, 'tally:' .. group, number(added - left), 'position:' .. group, at) end
end
