-- Deletes the messages that the previous call listed, then scans on through the entries that have
-- reached an age, and lists the expired ones. One that a group keeps is listed again every hour.
-- KEYS[14]: kept
-- ARGV: age in ms, maximum entries to scan, cursor ("" at first), then for each listed message:
-- id, and "keep" or its number or ""
-- Result: {cursor or "" if nothing was scanned, ms until the next entry reaches the age or -1,
-- messages, groups}; a message is {id, number, deployment, expiry}
local age, most, place = tonumber(ARGV[1]), tonumber(ARGV[2]), ARGV[3]
local mark = 'swept:' .. ARGV[1]
local kept, recheck = KEYS[14], 3600 * 1000
if place == '' then
  place = redis.call('HGET', placed, mark) or '0-0'
else
  for i = 4, #ARGV, 2 do
    if ARGV[i + 1] == 'keep' then
      redis.call('ZADD', kept, now + recheck, ARGV[i])
    else
      redis.call('XDEL', stream, ARGV[i])
      redis.call('ZREM', kept, ARGV[i])
      if ARGV[i + 1] ~= '' then redis.call('HDEL', placed, ARGV[i + 1]) end
    end
  end
  redis.call('HSET', placed, mark, place)
end
local found, looked, size = {}, mature(most), 0
local listed = {}
local function list(id, pairs)
  if listed[id] then return end -- the scan can meet a kept message, whose loss would count twice
  listed[id] = true
  found[#found + 1] = { id, field(pairs, 'tercet-id') or '', field(pairs, 'tercet-deployment') or '', number(expiry(pairs)) }
end
for _, id in ipairs(redis.call('ZRANGE', kept, '-inf', now, 'BYSCORE', 'LIMIT', 0, 10)) do
  local entry = redis.call('XRANGE', stream, id, id)[1]
  looked = looked + 1
  if entry then list(id, entry[2]) else redis.call('ZREM', kept, id) end
end
while looked < most and size < 2 ^ 20 do
  local got = redis.call('XRANGE', stream, '(' .. place, number(math.max(now - age, 0)), 'COUNT', math.min(most - looked, 10))
  if #got == 0 then break end
  looked = looked + #got
  for _, entry in ipairs(got) do
    place = entry[1]
    for _, text in ipairs(entry[2]) do size = size + #text end
    local expires = expiry(entry[2])
    if ended(expires) then list(place, entry[2]) end
  end
end
local names = {}
if #found > 0 or looked == 0 then
  for i, g in ipairs((groups())) do names[i] = field(g, 'name') end
end
local left = -1
local first = redis.call('XRANGE', stream, '(' .. place, '+', 'COUNT', 1)[1]
if first then left = math.max(string.match(first[1], '^%d+') + age - now, 0) end
local due = redis.call('ZRANGE', kept, 0, 0, 'WITHSCORES')[2]
if due and (left < 0 or due - now < left) then left = math.max(due - now, 0) end
return { looked > 0 and place or '', left, found, names }
