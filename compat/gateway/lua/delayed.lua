-- Deletes the delayed messages that were moved to another server, and lists the next ones.
-- ARGV: how many to list, then the numbers of the moved messages
-- Result: for each: {number, ms until it is due, ms until it expires, fields}
for i = 2, #ARGV do
  redis.call('ZREM', delayed, ARGV[i])
  redis.call('HDEL', staged, ARGV[i])
end
local out = {}
local first = redis.call('ZRANGE', delayed, 0, tonumber(ARGV[1]) - 1, 'WITHSCORES')
for i = 1, #first, 2 do
  local pairs = stagedFields(first[i]) or {}
  out[#out + 1] = { first[i], number(math.max(first[i + 1] - now, 0)), number(math.max(expiry(pairs) - now, 0)), pairs }
end
return out
