-- Returns what a receive would, without changing anything.
-- ARGV: group, max, deployment, max deliveries (0: no limit), the cursor from the previous call ("" at first)
-- Result: {messages, cursor or "" at the end}
local group, max, deployment, place = ARGV[1], tonumber(ARGV[2]), ARGV[3], ARGV[5]
deliveries = tonumber(ARGV[4])
local out = {}

-- show adds a message, unless it has expired, has reached the delivery limit, or is for another
-- deployment.
local function show(id, pairs, h)
  local expires = expiry(h and dated(pairs, h) or pairs)
  local own = field(pairs, 'tercet-deployment') or ''
  if named(id) and (expires == 0 or expires > now) and (deployment == '' or own == deployment) and not (h and spent(h)) then
    out[#out + 1] = { id, number((h and h.count or 0) + 1), number(now), number(now), pairs }
  end
end

-- passed adds the messages in set, which receives for other deployments skipped.
local function passed(set)
  if #out == max then return end
  local from, to = '-', '+'
  if deployment ~= '' then from, to = '[' .. deployment .. '\1', '(' .. deployment .. '\2' end
  for _, member in ipairs(redis.call('ZRANGE', set, from, to, 'BYLEX', 'LIMIT', 0, max - #out)) do
    local id = unpadded(string.match(member, '\1(.*)$'))
    local entry = redis.call('XRANGE', stream, id, id)[1]
    if entry then show(id, entry[2], load(id)) end
  end
end

if place == '' then
  passed(aside)
  place = position(group) or '0-0'
end
local looked, size = 0, 0 -- bound the scan: a script blocks other clients
while #out < max do
  if looked >= 1000 or size >= 2 ^ 20 then return { out, place } end
  local got = redis.call('XRANGE', stream, '(' .. place, '+', 'COUNT', max - #out)
  if #got == 0 then break end
  looked = looked + #got
  for _, entry in ipairs(got) do
    place = entry[1]
    for _, text in ipairs(entry[2]) do size = size + #text end
    if not load(place) then show(place, entry[2], nil) end
  end
end
passed(late)
looked = 0
while #out < max and looked < 1000 do
  local due = redis.call('ZRANGE', nexts, '-inf', now, 'BYSCORE', 'LIMIT', looked, max - #out)
  if #due == 0 then break end
  looked = looked + #due
  for _, id in ipairs(due) do
    local h = load(id)
    local entry = h and (deployment == '' or h.deployment == deployment) and redis.call('XRANGE', stream, id, id)[1]
    if entry then show(id, entry[2], h) end
  end
end
return { out, '' }
