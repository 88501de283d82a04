-- Shared by all scripts of a topic. Keys, in this order:
--   1 stream, 2 delayed, 3 staged, 4 placed, 5 leases, 6 next, 7 held, 8 aside, 9 parked, 10 why, 11 late,
--   12 late-order, 13 parked-order
-- All of them hash to the stream's slot. DESIGN.md describes their contents.
local stream, delayed, staged, placed = KEYS[1], KEYS[2], KEYS[3], KEYS[4]

-- number turns a score or a count into decimal digits; Lua's own form would be 1.7e+12. It is
-- memoised, because formatting is slow and the messages of a response share most of their numbers.
local digits = { [0] = '0', '1' }
local function number(n)
  digits[n] = digits[n] or string.format('%.0f', n)
  return digits[n]
end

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

-- ended reports whether an expiry time has come.
local function ended(expires) return expires > 0 and expires <= now end

-- fresh returns a new message number. It is based on the clock, so it is unique even after data
-- loss.
local function fresh()
  local n = number(math.max(tonumber(redis.call('HGET', placed, 'sequence') or '0') + 1, now * 1000))
  redis.call('HSET', placed, 'sequence', n)
  return n
end

-- stagedFields returns the fields of a delayed message, or false.
local function stagedFields(n)
  local packed = redis.call('HGET', staged, n)
  return packed and cmsgpack.unpack(packed)
end

-- increase adds to a counter in placed. HINCRBY is not among the required commands.
local function increase(name, n) redis.call('HSET', placed, name, number((redis.call('HGET', placed, name) or 0) + n)) end

-- groups returns the rows of XINFO GROUPS, and whether the stream exists.
local function groups()
  local rows = redis.pcall('XINFO', 'GROUPS', stream)
  return rows.err and {} or rows, not rows.err
end

-- existed reports whether a group was created before a time.
local function existed(group, at) return at > tonumber(redis.call('HGET', placed, 'created:' .. group) or 0) end

-- mature moves up to most due delayed messages into the stream, and returns their number. It leaves
-- a count of the expired ones for each group's audit.
local function mature(most)
  local due = redis.call('ZRANGE', delayed, '-inf', now, 'BYSCORE', 'LIMIT', 0, most)
  for _, n in ipairs(due) do
    local pairs = stagedFields(n)
    if pairs and ended(expiry(pairs)) then
      for _, g in ipairs((groups())) do
        if existed(field(g, 'name'), expiry(pairs)) then increase('expired:' .. field(g, 'name'), 1) end
      end
    elseif pairs then
      redis.call('HSET', placed, n, redis.call('XADD', stream, '*', unpack(pairs)))
    end
    redis.call('HDEL', staged, n)
    redis.call('ZREM', delayed, n)
  end
  return #due
end
