-- The last argument of a script is the time in ms, or "" if the script may read the server's clock.
local now = tonumber((table.remove(ARGV)))
if not now then
  local clock = redis.call('TIME')
  now = clock[1] * 1000 + math.floor(clock[2] / 1000)
end
