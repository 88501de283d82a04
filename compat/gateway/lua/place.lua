-- Moves due delayed messages into the stream, where native consumers can read them.
-- Result: ms until the next one is due, or -1
mature(500)
local first = redis.call('ZRANGE', delayed, 0, 0, 'WITHSCORES')
return first[2] and math.max(first[2] - now, 0) or -1
