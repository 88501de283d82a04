-- Publishes messages atomically. KEYS, after the common ones: the index of idempotency keys, then
-- the keys.
-- ARGV: for each message: index of its key in KEYS or 0, retention in ms, delay in ms, and its
-- fields as one packed list, because ElastiCache Serverless accepts fewer than 4000 arguments.
-- Result: for each message {kind, id[, original]}; kinds: p plain, d delayed, x duplicate.
local index = KEYS[14]

-- original returns the message that was published under an idempotency key, unless the key has expired. A key that is not in the index
-- was written by an older gateway and has a TTL.
local function original(key)
  local expires = redis.call('ZSCORE', index, key)
  return (not expires or tonumber(expires) > now) and redis.call('GET', key)
end

mature(100)
local answer = {}
for at = 1, #ARGV, 4 do
  local key, life, delay, pairs = tonumber(ARGV[at]), tonumber(ARGV[at + 1]), tonumber(ARGV[at + 2]), cmsgpack.unpack(ARGV[at + 3])
  local known = key > 0 and original(KEYS[key])
  if known then
    answer[#answer + 1] = { 'x', fresh(), known }
  else
    pairs[#pairs + 1] = 'tercet-expires'
    pairs[#pairs + 1] = number(now + life)
    local kind, id
    if delay > 0 then
      redis.call('XLEN', stream) -- fail now on a key of the wrong type: later no client would see the error
      kind, id = 'd', fresh()
      pairs[#pairs + 1] = 'tercet-id'
      pairs[#pairs + 1] = id
      pairs[#pairs + 1] = 'tercet-published'
      pairs[#pairs + 1] = number(now)
      redis.call('HSET', staged, id, cmsgpack.pack(pairs))
      redis.call('ZADD', delayed, now + delay, id)
    else
      kind, id = 'p', redis.call('XADD', stream, '*', unpack(pairs))
    end
    if key > 0 then
      redis.call('SET', KEYS[key], kind .. id)
      redis.call('ZADD', index, now + life, KEYS[key])
    end
    answer[#answer + 1] = { kind, id }
  end
end
return answer
