-- Keeps the older of the stored secret and the caller's. A secret begins with its creation time.
-- KEYS: the secret's. ARGV: the caller's secret
-- Result: the secret now stored
local held = redis.call('GET', KEYS[1])
if held and #held == #ARGV[1] and struct.unpack('>I8', held) <= struct.unpack('>I8', ARGV[1]) then return held end
redis.call('SET', KEYS[1], ARGV[1])
return ARGV[1]
