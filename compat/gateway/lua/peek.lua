-- Returns what a receive would, without changing anything.
-- ARGV: max, deployment, the cursor from the previous call ("" at first)
-- Result: {messages, cursor or "" at the end}
local max, deployment, place = tonumber(ARGV[1]), ARGV[2], ARGV[3]
local out, seen = {}, {}

-- show adds a message, unless it has expired, has reached the delivery limit, or is for another
-- deployment.
local function show(id, pairs, h)
  local expires = expiry(h and dated(pairs, h) or pairs)
  local own = field(pairs, 'tercet-deployment') or ''
  if named(id) and not ended(expires) and (deployment == '' or own == deployment) and not (h and spent(h)) then
    out[#out + 1] = { id, number((h and h.count or 0) + 1), number(now), number(now), pairs }
  end
end

-- passed adds the messages in set, which receives for other deployments skipped.
local function passed(set)
  if #out == max then return end
  local looked = 0
  for id, own in skipped(set, deployment) do
    if #out == max or looked == max + 100 then return end
    local waits = not seen[id] and (set == aside or redis.call('ZSCORE', late, apart(own, id)))
    local entry = waits and redis.call('XRANGE', stream, id, id)[1]
    looked, seen[id] = looked + 1, true
    if entry then show(id, entry[2], load(id)) end
  end
end

if place == '' then
  passed(aside)
  place = position() or '0-0'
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
for _, n in ipairs(redis.call('ZRANGE', delayed, '-inf', now, 'BYSCORE', 'LIMIT', 0, max - #out)) do
  local pairs = stagedFields(n)
  if pairs then show('0-0', pairs, nil) end
end
passed(lateOrder)
passed(late)
for _, id in ipairs(#out < max and dueRetries(1000) or {}) do
  local h = load(id)
  local entry = h and (deployment == '' or h.deployment == deployment) and redis.call('XRANGE', stream, id, id)[1]
  if entry then show(id, entry[2], h) end
  if #out == max then break end
end
return { out, '' }
