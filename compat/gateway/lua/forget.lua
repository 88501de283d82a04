-- Deletes a group's state for expired messages.
-- ARGV: group, then for each message: id, deployment
local group = ARGV[1]
for i = 2, #ARGV, 2 do
  local id, member = ARGV[i], apart(ARGV[i + 1], ARGV[i])
  forget(group, id)
  redis.call('ZREM', parked, id)
  redis.call('ZREM', aside, member)
  redis.call('ZREM', late, member)
end
return #ARGV
