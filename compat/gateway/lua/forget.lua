-- Deletes a group's state for expired messages, except those that it keeps as dead letters.
-- ARGV: group, max deliveries, park (1: keep as dead letters), then for each message: id, deployment
-- Result: the IDs that the group keeps
local group, keeps = ARGV[1], {}
deliveries, park = tonumber(ARGV[2]), ARGV[3] == '1'
for i = 4, #ARGV, 2 do
  local id, member = ARGV[i], apart(ARGV[i + 1], ARGV[i])
  local h = load(id)
  if h then parkExpiring(id, h, now) end
  if h and h.expires > now and h.ahead ~= 2 then
    keeps[#keeps + 1] = id
  else
    forget(group, id)
    redis.call('ZREM', parked, id)
    redis.call('ZREM', aside, member)
    redis.call('ZREM', late, member)
  end
end
return keeps
