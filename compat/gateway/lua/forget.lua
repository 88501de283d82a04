-- Prepares a group for the deletion of expired entries, and audits it.
-- ARGV: final (1: no group keeps them), then for each message: id, deployment, expiry
-- Result: the IDs that the group keeps, as dead letters or after a redrive
local final, at, keeps = ARGV[1] == '1', position(), {}
if #ARGV == 1 then audit(0) end
for i = 2, #ARGV, 3 do
  local id = ARGV[i]
  local h = load(id)
  if h then
    retire(id, h)
    if h.ahead ~= 2 then keeps[#keeps + 1] = id elseif final then forget(id) end
  elseif redis.call('ZREM', aside, apart(ARGV[i + 1], id)) == 1 or final and at and before(at, id) then
    missed(id, tonumber(ARGV[i + 2]))
    if at and before(at, id) then advance(1) end
  elseif final then
    forget(id)
  end
end
return keeps
