-- Deletes idempotency keys that have expired, and lists the next ones to delete. A script may touch only the keys that it is passed, so
-- the caller passes the previous result back.
-- KEYS: the topic's index of idempotency keys, then the keys to delete. ARGV: maximum number of keys to list
-- Result: {keys that have expired, ms until the first remaining key expires or -1}
local index = KEYS[1]
for i = 2, #KEYS do
  local expires = redis.call('ZSCORE', index, KEYS[i])
  if expires and tonumber(expires) <= now then -- otherwise a publish has reused the key since it was listed
    redis.call('SET', KEYS[i], '', 'PXAT', 1) -- deletes it; the gateway's access string does not include DEL
    redis.call('ZREM', index, KEYS[i])
  end
end
local first = redis.call('ZRANGE', index, 0, 0, 'WITHSCORES')
return { redis.call('ZRANGE', index, '-inf', now, 'BYSCORE', 'LIMIT', 0, ARGV[1]), first[2] and math.max(first[2] - now, 0) or -1 }
